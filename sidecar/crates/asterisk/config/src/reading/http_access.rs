//! Who may reach which path of Asterisk's HTTP server: the restrictions of http.conf, and the address rules of ari.conf's users. Pure.
//!
//! Asterisk sees every client of a door at 127.0.0.1, so the doors apply these rules. They follow `check_restriction_acl` and `handle_uri` of
//! main/http.c, and `ast_ari_invoke`. Asterisk keeps all rules too, for the programs beside it. `private_http.rs` is for restrictions that would
//! shut out the sidecar.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pbx_crds::doors::AddressRules;
use pbx_syntax::raw_text;
use sha2::{Digest as _, Sha256};

use crate::overlays::ari::{self, AriEndpoint};
use crate::overlays::sip_rules::Browsers;
use crate::reading::acl::{self, Acl, LOOPBACK, Networks};
use crate::reading::doors::Doors;
use crate::reading::offered::Offered;
use crate::reading::sorcery::SORCERY;
use crate::reading::sources::Files;
use crate::reading::stand_ins::StandIns;
use crate::reading::tree::{OnUnresolved, Section, Tree};
use crate::{overlays::private_http, reading::parser};

/// Where phones connect.
pub const WEBSOCKET_PATH: &str = "/ws";
const MANAGER_PATHS: [&str; 6] = [
    "/manager",
    "/rawman",
    "/mxml",
    "/amanager",
    "/arawman",
    "/amxml",
];
const KEEP_LOOPBACK: &str = "or set doors.addressRules to Loopback";

/// A section of http.conf with `type = restriction`.
#[derive(Debug, PartialEq, Eq)]
struct Restriction {
    /// It covers every path that begins with this text.
    path: String,
    acl: Acl,
}

/// A user of ari.conf.
#[derive(Debug, PartialEq, Eq)]
pub struct AriUser {
    acl: Option<Acl>,
    /// `read_only`.
    pub is_read_only: bool,
    /// Changes with the password and with `read_only`.
    pub login_hash: [u8; 32],
}

impl AriUser {
    fn of(section: &Section, acl: Option<Acl>) -> Self {
        let login = ["password", "password_format", "read_only"];
        let login = login.map(|name| section.values(name).last().unwrap_or_default());
        Self {
            acl,
            is_read_only: parser::is_true(login[2]),
            login_hash: Sha256::digest(login.join("\n")).into(),
        }
    }

    /// Whether it has `permit`, `deny` or `acl`.
    pub fn has_rules(&self) -> bool {
        self.acl.is_some()
    }

    /// Whether it may connect from this address.
    pub fn admits(&self, client: IpAddr) -> bool {
        self.acl.as_ref().is_none_or(|acl| acl.admits(client))
    }
}

/// The users of ARI, as far as their addresses matter.
#[derive(Debug, PartialEq, Eq)]
pub enum AriUsers {
    /// All, by their names.
    Listed(BTreeMap<Vec<u8>, AriUser>),
    /// Any may have rules that the sidecar cannot see, for this reason.
    Unreadable(String),
}

/// The address rules of a configuration.
#[derive(Debug, PartialEq, Eq)]
pub struct HttpAccess {
    /// Where the files put the server, if they enable it.
    pub endpoint: Option<AriEndpoint>,
    /// Whether `private_http.rs` has moved it from there.
    pub is_private: bool,
    restrictions: Vec<Restriction>,
    /// ARI's users.
    pub users: AriUsers,
    /// What the owner's files open to other machines.
    pub offered: Offered,
    /// The addresses from which Asterisk is to see browsers.
    pub stand_ins: StandIns,
}

impl HttpAccess {
    /// Reads the files that Asterisk gets. An http.conf of which a part cannot be read has not passed `overrides.rs`.
    pub fn read(files: &Files) -> Self {
        let tree = Tree::load(files, "http.conf", OnUnresolved::Ignore).unwrap_or_default();
        let restrictions = restriction_sections(&tree).filter_map(|(at, section)| {
            Some(Restriction {
                path: section.name.clone(),
                acl: Acl::of(&tree, at, files)?,
            })
        });
        let offered = Offered::of_built(files);
        Self {
            stand_ins: StandIns::of(&offered.networks),
            offered,
            endpoint: ari::users_endpoint(&tree),
            is_private: private_http::is_in(&tree),
            restrictions: restrictions.collect(),
            users: read_users(files).unwrap_or_else(AriUsers::Unreadable),
        }
    }

    /// The `prefix` of http.conf: empty, or `/` and a name.
    pub fn prefix(&self) -> &str {
        self.endpoint.as_ref().map_or("", |it| &it.prefix)
    }

    /// Whether no restriction shuts `client` out from this path, which is as the request has it.
    ///
    /// Asterisk compares only that text. Here another spelling of a restricted path is restricted too.
    pub fn admits(&self, path: &str, client: IpAddr) -> bool {
        let mut refusing = self.restrictions.iter().filter(|it| !it.acl.admits(client));
        !refusing.any(|it| {
            path.starts_with(&it.path)
                || self
                    .usual_spelling(path)
                    .starts_with(&raw_text::encode(&it.path))
        })
    }

    /// Asterisk finds the prefix and the handler in any case, and decodes what follows.
    fn usual_spelling(&self, path: &str) -> Vec<u8> {
        let mut spelt = Vec::from(self.prefix());
        let Some(rest) = below(path, self.prefix()) else {
            return path.into();
        };
        for (index, segment) in rest.split('/').skip(1).enumerate() {
            spelt.push(b'/');
            if index == 0 {
                spelt.extend(segment.to_ascii_lowercase().bytes());
            } else {
                spelt.extend(decode(segment));
            }
        }
        spelt
    }

    /// What follows `ari`, if Asterisk hands this path to ARI.
    pub fn below_ari<'a>(&self, path: &'a str) -> Option<&'a str> {
        below(path, self.prefix()).and_then(|rest| below(rest, "/ari"))
    }

    /// Whether Asterisk takes this path for the websocket of SIP.
    pub fn is_for_sip(&self, path: &str) -> bool {
        below(path, &self.sip_path()).is_some()
    }

    /// Whether the owner's files let other machines reach this path. The sidecar enables ARI and AMI for itself, whatever those say.
    pub fn is_offered(&self, path: &str) -> bool {
        let rest = below(path, self.prefix()).unwrap_or_default();
        let is_of_manager = MANAGER_PATHS.iter().any(|it| below(rest, it).is_some());
        (self.offered.has_ari || self.below_ari(path).is_none())
            && (self.offered.has_web_manager || !is_of_manager)
    }

    /// The senders that the sections of pjsip.conf with `type = acl` admit.
    pub fn sip_senders(&self) -> &Networks {
        &self.offered.senders
    }

    fn sip_path(&self) -> String {
        format!("{}{WEBSOCKET_PATH}", self.prefix())
    }

    fn ari_root(&self) -> String {
        format!("{}/ari", self.prefix())
    }

    fn restrictions_on<'a>(&'a self, paths: &'a [String]) -> impl Iterator<Item = &'a Acl> {
        let is_on = |it: &&Restriction| {
            let mut paths = paths.iter();
            paths.any(|path| path.starts_with(&it.path) || below(&it.path, path).is_some())
        };
        self.restrictions.iter().filter(is_on).map(|it| &it.acl)
    }

    /// Whether Asterisk would refuse the sidecar's own requests, or those that it forwards for a client whom the rules admit.
    pub(crate) fn shuts_out_sidecar(&self, doors: &Doors) -> bool {
        let mut paths = doors.judged_paths(&self.ari_root(), &self.offered);
        paths.push(self.ari_root());
        // With `Loopback` an ACL in a database is left to Asterisk, which can read it.
        let counts =
            |acl: &Acl| doors.address_rules == AddressRules::Client || acl.fault().is_none();
        let mut acls = self.restrictions_on(&paths);
        let of_sip = (doors.browsers(&self.offered) != Browsers::Unjudged).then(|| self.sip_path());
        let mut for_browsers = self.restrictions_on(of_sip.as_slice());
        self.endpoint.is_some()
            && (acls.any(|acl| counts(acl) && !acl.admits(LOOPBACK))
                || for_browsers.any(|acl| !StandIns::samples().iter().all(|it| acl.admits(*it))))
    }

    /// Messages on rules by which the sidecar refuses every client, though the owner hardly means that.
    pub(crate) fn warnings(&self, doors: &Doors) -> Vec<String> {
        let root = self.ari_root();
        let paths = doors.judged_paths(&root, &self.offered);
        let is_of_ari = |path: &String| below(path, &root).or(below(&root, path)).is_some();
        let mut acls: Vec<_> = self.restrictions_on(&paths).collect();
        let mut warnings = Vec::new();
        match &self.users {
            _ if !paths.iter().any(is_of_ari) => {}
            AriUsers::Listed(users) => acls.extend(users.values().flat_map(|it| &it.acl)),
            AriUsers::Unreadable(why) => warnings.push(format!(
                "{why}, {KEEP_LOOPBACK}. Until then the doors refuse all clients of ARI, whose users may have address rules"
            )),
        }
        // At the addresses of http.conf such a rule means what it says.
        let of_doors =
            (acls.iter()).filter(|acl| doors.leads_to_http() && acl.admits_only_loopback());
        warnings.extend(of_doors.map(|Acl { place, .. }| {
            format!(
                "{place} admits only loopback, so the doors refuse other machines: permit your clients' addresses, {KEEP_LOOPBACK}, \
                 with which every client counts as 127.0.0.1"
            )
        }));
        if self.is_private {
            acls.extend(self.restrictions.iter().map(|it| &it.acl));
        }
        for acl in acls {
            let fault = acl.fault().map(|fault| {
                format!("{fault}. Until then the sidecar refuses all to whom this rule applies")
            });
            warnings.extend(fault.filter(|it| !warnings.contains(it)));
        }
        warnings
    }
}

/// The rest of `path` after whole segments that equal `root` in any case: nothing, or `/` and more.
pub fn below<'a>(path: &'a str, root: &str) -> Option<&'a str> {
    let (start, rest) = path.split_at_checked(root.len())?;
    (start.eq_ignore_ascii_case(root) && (rest.is_empty() || rest.starts_with('/'))).then_some(rest)
}

/// As `ast_uri_decode`. The text ends at `%00`, and at a malformed escape, which Asterisk may take for that.
fn decode(segment: &str) -> impl Iterator<Item = u8> {
    let mut bytes = segment.bytes();
    std::iter::from_fn(move || match bytes.next()? {
        b'+' => Some(b' '),
        b'%' => {
            let mut digit = || char::from(bytes.next()?).to_digit(16);
            u8::try_from(digit()? * 16 + digit()?)
                .ok()
                .filter(|it| *it != 0)
        }
        byte => Some(byte),
    })
}

/// With their indices. Any `type` counts: releases of Asterisk differ in which one they take (`ast_variable_retrieve`).
pub(crate) fn restriction_sections(http: &Tree) -> impl Iterator<Item = (usize, &Section)> {
    http.sections.iter().enumerate().filter(|(_, section)| {
        let mut kinds = section.values("type");
        !section.is_template && kinds.any(|it| it.eq_ignore_ascii_case("restriction"))
    })
}

fn read_users(files: &Files) -> Result<AriUsers, String> {
    let sorcery = Tree::load(files, SORCERY, OnUnresolved::Ignore).unwrap_or_default();
    let mut stores = sorcery
        .section("res_ari")
        .into_iter()
        .flat_map(|it| it.values("user"));
    if let Some(store) = stores.find(|it| it.split(',').take(2).ne(["config", "ari.conf"])) {
        return Err(format!(
            "{SORCERY} takes the users of ARI from {store}: keep them in ari.conf"
        ));
    }
    let tree = acl::load_whole(files, "ari.conf")?;
    let sections = tree.sections.iter().enumerate();
    let sections = sections.filter(|(_, it)| !it.is_template && it.is_of_type("user"));
    let users: BTreeMap<_, _> = sections
        .map(|(at, section)| {
            let name = raw_text::encode(&section.name).into_owned();
            (name, AriUser::of(section, Acl::of(&tree, at, files)))
        })
        .collect();
    Ok(AriUsers::Listed(users))
}

#[cfg(test)]
#[path = "http_access_tests.rs"]
mod tests;
