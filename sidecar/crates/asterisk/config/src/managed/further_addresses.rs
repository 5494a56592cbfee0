//! Makes what listened at all addresses listen at each floating one. Pure.
//!
//! A transport has one address, so it gets a copy for each further one. Asterisk sends by the first transport of a protocol where it has a choice, so
//! trunks keep their source address. `chan_sip` has one socket for each protocol, and cannot have more.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use pbx_syntax::raw_text;

use crate::managed::replacements::Replacements;
use crate::managed::takeover::{IAX, PJSIP, Takeover, load, with_host};
use crate::overlays::media_address::opens_socket;
use crate::reading::transports::{host_of, port_of};
use crate::reading::tree::{Section, Tree};
use crate::{overlays::trunks, reading::parser};

/// How the name of a transport's copy begins.
pub(crate) const COPY_PREFIX: &str = "pbxha-";

/// `before` has pjsip.conf and iax.conf as they were before their addresses were replaced.
pub(crate) fn listen(takeover: &mut Takeover, before: &[Tree; 2], replacements: &Replacements) {
    let further = |bind: Option<&str>| {
        let old = bind.map_or(Some(Ipv4Addr::UNSPECIFIED.into()), host_of);
        old.map_or_default(|old| replacements.further(old))
    };
    let [pjsip, iax] = before;
    copy_transports(takeover, pjsip, further);
    let Some(general) = iax.section("general") else {
        return;
    };
    let mut binds: Vec<_> = general.values("bindaddr").map(Some).collect();
    if binds.is_empty() {
        binds.push(None);
    }
    let iax = load(&takeover.files, IAX).unwrap_or_default();
    let bound = iax.section("general").into_iter();
    let mut bound: Vec<_> = (bound.flat_map(|it| it.values("bindaddr")))
        .map(str::to_owned)
        .collect();
    let mut addition = String::new();
    for bind in binds {
        for vip in further(bind) {
            let new = with_host(bind.unwrap_or_default(), vip);
            if !bound.contains(&new) {
                let _ = writeln!(addition, "[general](+)\nbindaddr = {new}");
                let change = format!("{IAX}: bindaddr = {new} is added");
                takeover.changes.push(change);
                bound.push(new);
            }
        }
    }
    trunks::append(&mut takeover.files, IAX, &iax, &addition);
}

fn copy_transports(
    takeover: &mut Takeover,
    before: &Tree,
    further: impl Fn(Option<&str>) -> Vec<IpAddr>,
) {
    fn bind_of(section: &Section) -> Option<&str> {
        section.values("bind").last()
    }
    let pjsip = load(&takeover.files, PJSIP).unwrap_or_default();
    let transports = pjsip.sections.iter().filter(|it| opens_socket(it));
    let mut sockets: Vec<_> = transports
        .map(|it| (bind_of(it).and_then(host_of), port_of(it)))
        .collect();
    let mut addition = String::new();
    for (index, section) in pjsip.sections.iter().enumerate() {
        if !opens_socket(section) {
            continue;
        }
        for vip in further(before.sections.get(index).and_then(bind_of)) {
            let socket = (Some(vip), port_of(section));
            if sockets.contains(&socket) {
                continue;
            }
            sockets.push(socket);
            let bind = with_host(bind_of(section).unwrap_or_default(), vip);
            let name = format!("{COPY_PREFIX}{}-{vip}", section.name).replace(':', "-");
            let _ = write!(addition, "[{}]", parser::escaped(&name));
            // A base is the first section of its name, whatever its type.
            let mut earlier = pjsip.sections[..index].iter();
            if earlier.any(|it| it.name.eq_ignore_ascii_case(&section.name)) {
                for (option, value) in &section.variables {
                    let _ = write!(addition, "\n{} = {}", &**option, parser::escaped(value));
                }
            } else {
                let _ = write!(addition, "({})", parser::escaped(&section.name));
            }
            // So that a phone is called from the address at which it has registered.
            let _ = writeln!(addition, "\nbind = {bind}\nsymmetric_transport = yes");
            takeover.changes.push(format!(
                "{PJSIP}: a copy of {} with bind = {bind} is added",
                raw_text::to_lossy(&section.name)
            ));
        }
    }
    trunks::append(&mut takeover.files, PJSIP, &pjsip, &addition);
}
