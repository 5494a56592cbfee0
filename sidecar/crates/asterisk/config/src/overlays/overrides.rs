//! The sidecar's own additions to the configuration, which override the user's files.
//!
//! - asterisk.conf: the writable directories are ours, those of modules and data come from the image, and options that would break Asterisk here are
//!   reset. Everything else stays as the user wrote it.
//! - manager.conf: our user `[pbx-ha]`, and AMI on loopback whatever the user says: clients reach AMI only through the sidecar.
//! - http.conf: on loopback likewise, plain and TLS. With a door for WebRTC or ARI (the sidecar's `listeners/asterisk_http.rs`), the HTTP server is always enabled, on a
//!   port of its own.
//! - pjsip.conf: an endpoint for the sidecar's own OPTIONS.
//! - modules.conf: the user's choice; the modules that health, trunks and WebRTC phones need are added where
//!   the user does not name them.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use crate::error::ConfigError;
use crate::reading::doors::Doors;
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::offered::Offered;
use crate::reading::parser::{self, Text};
use crate::reading::sources::{Files, Sources};
use crate::reading::tree::{LineKind, OnUnresolved, Section, Tree};

/// The AMI user of the sidecar.
pub const AMI_USER: &str = "pbx-ha";
/// Where Asterisk listens for it, on loopback. Not AMI's usual port, which is the hub's, on every address of the node.
pub const AMI_PORT: u16 = 15038;
/// Where Asterisk serves HTTP for the WebRTC proxy, on loopback. Not HTTP's usual port, which is the proxy's.
pub const HTTP_PORT: u16 = 15088;
/// The HTTPS port, if the user enables TLS. The WebRTC proxy uses the usual 8089.
const HTTPS_PORT: u16 = 15089;
/// Where the sidecar serves TLS, Asterisk leaves the port to it.
const NO_TLS: &str = "tlsenable = no\n";
/// Limit of concurrent WebRTC phones and other clients of that proxy.
pub const MAX_WEB_CLIENTS: usize = 4096;
/// By default Asterisk accepts 100 HTTP connections: as many are left to programs on the node itself.
const OTHER_WEB_CLIENTS: usize = 100;

/// The endpoint that the sidecar's own OPTIONS come from. It can do nothing: its context does not exist, and it has no address.
pub const SELF_ENDPOINT: &str = "pbx-ha-self";
/// The domain in their From.
pub const SELF_DOMAIN: &str = "pbx-ha.invalid";

/// SIP, its OPTIONS and its registrations: what the sidecar asks Asterisk for. With `autoload = no`, Asterisk 22 does not load what a module depends on
/// (its symbols are then missing), so dependencies are listed too. The last eight are ARI's, for the registrations of phones, and those that capture
/// SIP messages (`hep.rs`).
const NEEDED_MODULES: [&str; 30] = [
    "res_pjproject.so",
    "res_sorcery_astdb.so",
    "res_sorcery_config.so",
    "res_sorcery_memory.so",
    "res_pjsip.so",
    "res_pjsip_pubsub.so",
    "res_pjsip_session.so",
    "res_rtp_asterisk.so",
    // Functions and applications, which do nothing unless they are called (`requirements.rs`).
    "app_bridgeaddchan.so",
    "app_dial.so",
    "app_playtones.so",
    "app_stack.so",
    "func_callerid.so",
    "func_cdr.so",
    "func_channel.so",
    "func_dialplan.so",
    "func_frame_drop.so",
    "func_groupcount.so",
    "func_strings.so",
    "func_timeout.so",
    "res_pjsip_outbound_registration.so",
    "chan_pjsip.so",
    "res_http_websocket.so",
    "res_websocket_client.so",
    "res_stasis.so",
    "res_ari_model.so",
    "res_ari.so",
    "res_ari_asterisk.so",
    "res_hep.so",
    "res_hep_pjsip.so",
];

/// SIP over websocket, and the encryption that browsers insist on.
const WEBRTC_MODULES: [&str; 3] = [
    "res_http_websocket.so",
    "res_pjsip_transport_websocket.so",
    "res_srtp.so",
];

/// The directories that a read-only root leaves writable; the others are the image's.
pub(crate) const OWN_DIRECTORIES: [(&str, &str); 6] = [
    ("astvarlibdir", "/var/lib/asterisk"),
    ("astdbdir", "/var/lib/asterisk"),
    ("astspooldir", "/var/spool/asterisk"),
    ("astrundir", "/run/asterisk"),
    ("astlogdir", "/var/log/asterisk"),
    ("astcachedir", "/var/lib/asterisk/cache"),
];

/// Options of asterisk.conf that make Asterisk fork away from its guard, or wait for console input.
const DETACHING_OPTIONS: [&str; 2] = ["alwaysfork", "console"];
/// Options that make Asterisk exit if it is not allowed to switch user.
const RUN_USER_OPTIONS: [&str; 2] = ["runuser", "rungroup"];

/// The settings that the sidecar's additions depend on.
#[derive(Debug, Clone)]
pub(crate) struct OverrideSettings<'a> {
    /// Where Asterisk finds its configuration: the link that `activate` switches.
    pub(crate) config_dir: PathBuf,
    /// The file with the AMI user's secret; outside of the snapshot, so that its hash does not
    /// depend on it.
    pub(crate) secret_file: PathBuf,
    /// Whether Asterisk becomes another user.
    pub(crate) changes_user: bool,
    pub(crate) doors: &'a Doors,
}

/// Adds our settings to the files. Returns a warning for each of the user's settings that is not applied.
pub(crate) fn overlay(
    sources: &mut Sources,
    settings: &OverrideSettings,
) -> Result<Vec<String>, ConfigError> {
    let files = &mut sources.files;
    reject_realtime_files(files)?;
    let warnings = overlay_asterisk(files, &sources.image_asterisk_conf, settings)?;
    let offered = Offered::of_owner(files);
    offered.store(files);
    overlay_manager(files, settings, &offered)?;
    overlay_http(files, settings.doors, &offered)?;
    overlay_pjsip(files)?;
    overlay_modules(files, settings)?;
    Ok(warnings)
}

/// Refuses a manager.conf or http.conf in a database: Asterisk would not read our additions to the file.
fn reject_realtime_files(files: &Files) -> Result<(), ConfigError> {
    let mappings = RealtimeMappings::read(files)?;
    for file in ["manager.conf", "http.conf"] {
        if let Some((object, source)) = mappings.mapping_for(file) {
            return Err(ConfigError::OverlayInRealtime {
                file,
                object: object.to_owned(),
                source_name: source.to_owned(),
            });
        }
    }
    Ok(())
}

fn overlay_asterisk(
    files: &mut Files,
    image_config: &Files,
    settings: &OverrideSettings,
) -> Result<Vec<String>, ConfigError> {
    const FILE: &str = "asterisk.conf";
    let tree = Tree::load(files, FILE, OnUnresolved::Fail)?;
    let image_config = Tree::load(image_config, FILE, OnUnresolved::Ignore).unwrap_or_default();
    let (kept, warnings) = kept_directories(&tree, &image_config);
    let mut text = directories(kept, settings).into_bytes();
    if let Some(lines) = tree.lines.get(FILE) {
        let original = &files[FILE];
        for (index, line) in lines.iter().enumerate() {
            if is_in_directories_section(&tree, FILE, index) {
                text.extend(parser::blanked(line, original));
            } else {
                text.extend(&original[line.bytes.clone()]);
            }
        }
        parser::append(&mut text, lines, &option_resets(&tree, settings));
    }
    files.insert(FILE.to_owned(), text);
    Ok(warnings)
}

type Directories = Vec<(Text, Text)>;

/// In front of everything else, since Asterisk reads the first section of a name.
fn directories(kept: Directories, settings: &OverrideSettings) -> String {
    let mut text = format!(
        "; Directories by pbx-ha:\n[directories]\nastetcdir => {}\n",
        settings.config_dir.display()
    );
    for (name, path) in OWN_DIRECTORIES {
        let _ = writeln!(text, "{name} => {path}");
    }
    for (name, path) in kept {
        let _ = writeln!(text, "{name} => {path}");
    }
    text.push('\n');
    text
}

/// The image's directories overridden by the user's, excluding ours. A user's file is often from another machine, and a missing module or data
/// directory would make Asterisk exit at startup, so such a directory is skipped with a warning.
fn kept_directories(users: &Tree, image_config: &Tree) -> (Directories, Vec<String>) {
    let (mut kept, mut warnings) = (user_directories(image_config), Vec::new());
    // A template has no effect, but names what Asterisk was built with.
    let all = image_config
        .sections
        .iter()
        .filter(|section| section.name.eq_ignore_ascii_case("directories"));
    let of_image: Vec<&(Text, Text)> = all.flat_map(|section| &section.variables).collect();
    for (name, path) in user_directories(users) {
        let is_same = |known: &(Text, Text)| known.0.eq_ignore_ascii_case(&name);
        let known = kept.iter().position(is_same);
        let is_of_image = of_image
            .iter()
            .any(|&known| is_same(known) && known.1 == path);
        if !is_of_image && is_missing(&name, Path::new(&*path)) {
            let instead = known.map_or("its own", |at| &*kept[at].1);
            warnings.push(format!(
                "{name} => {path} of asterisk.conf is not taken over, since Asterisk's files are not known to be there; {instead} \
                 is used. On a server, install the same packages of Asterisk as on the others. In a pod, remove that line, or write it \
                 into the image's own /etc/asterisk/asterisk.conf"
            ));
            continue;
        }
        match known {
            Some(at) => kept[at].1 = path,
            None => kept.push((name, path)),
        }
    }
    (kept, warnings)
}

/// The directories that a file sets, excluding ours.
fn user_directories(tree: &Tree) -> Directories {
    let section = tree.section("directories");
    let variables = section.into_iter().flat_map(|section| &section.variables);
    let is_ours = |name: &str| {
        let mut ours = OWN_DIRECTORIES.iter().map(|(own, _)| *own);
        name.eq_ignore_ascii_case("astetcdir") || ours.any(|own| name.eq_ignore_ascii_case(own))
    };
    variables
        .filter(|(name, _)| !is_ours(name))
        .cloned()
        .collect()
}

/// Whether a module or data directory is missing. On a host the sidecar sees Asterisk's file system. In a pod it has its own image and sees neither
/// directory, so the asterisk.conf of Asterisk's image decides.
#[expect(
    clippy::disallowed_methods,
    reason = "it only tells whether there are modules"
)]
fn is_missing(name: &str, path: &Path) -> bool {
    let has_modules = || {
        let entries = path.read_dir().into_iter().flatten().flatten();
        let mut paths = entries.map(|entry| entry.path());
        paths.any(|path| path.extension().is_some_and(|extension| extension == "so"))
    };
    match name.to_ascii_lowercase().as_str() {
        "astmoddir" => !has_modules(),
        // Without its documentation Asterisk 22 refuses the options of its own modules.
        "astdatadir" => !path.join("documentation").is_dir(),
        _ => false,
    }
}

/// Lines that reset harmful options: the last value wins, and an empty user means no switch.
fn option_resets(tree: &Tree, settings: &OverrideSettings) -> String {
    let options = tree.section("options");
    let is_set = |name: &&str| options.is_some_and(|section| section.values(name).next().is_some());
    let users = RUN_USER_OPTIONS
        .into_iter()
        .filter(|_| !settings.changes_user);
    let mut text = String::new();
    for name in DETACHING_OPTIONS.into_iter().filter(is_set) {
        let _ = writeln!(text, "{name} = no");
    }
    for name in users.filter(is_set) {
        let _ = writeln!(text, "{name} =");
    }
    // The sidecar adds messages to a mailbox under this kind of lock, which `flock` would not see (`ast_lock_path` in main/app.c).
    let mut lock_modes = options
        .into_iter()
        .flat_map(|section| section.values("lockmode"));
    if lock_modes.any(|mode| mode.eq_ignore_ascii_case("flock")) {
        text.push_str("lockmode = lockfile\n");
    }
    if !text.is_empty() {
        text.insert_str(0, "[options](+)\n");
    }
    text
}

fn is_in_directories_section(tree: &Tree, file: &str, line: usize) -> bool {
    tree.locations
        .iter()
        .filter(|location| &*location.file == file && location.line == line)
        .any(|location| {
            let section = location.section.map(|section| &tree.sections[section]);
            let is_read = |section: &Section| {
                !section.is_template && section.name.eq_ignore_ascii_case("directories")
            };
            section.is_some_and(is_read)
                && !matches!(
                    location.kind,
                    LineKind::Include {
                        opens_sections: true
                    }
                )
        })
}

fn overlay_manager(
    files: &mut Files,
    settings: &OverrideSettings,
    offered: &Offered,
) -> Result<(), ConfigError> {
    let tree = Tree::load(files, "manager.conf", OnUnresolved::Fail)?;
    if tree
        .sections
        .iter()
        .any(|section| section.name.eq_ignore_ascii_case(AMI_USER))
    {
        return Err(ConfigError::ReservedSection {
            file: "manager.conf",
            section: AMI_USER.to_owned(),
        });
    }
    // The write timeout is how long Asterisk waits for a stalled sidecar before disconnecting it; the default is 100 ms. The sidecar logs in more
    // than once, which `allowmultiplelogin = no` in the user's [general] would refuse; the AMI user's own section overrides that.
    let doors = settings.doors;
    let has_hub_tls = offered.ami_tls.is_some() && (doors.follows_files || doors.has_ami_tls);
    let tls = if has_hub_tls { NO_TLS } else { "" };
    let addition = format!(
        "{}enabled = yes\nport = {AMI_PORT}\nbindaddr = 127.0.0.1\ntlsbindaddr = 127.0.0.1\n{tls}\
         [{AMI_USER}]\n#include \"{}\"\ndeny = 0.0.0.0/0.0.0.0\npermit = 127.0.0.1/255.255.255.255\n\
         read = all\nwrite = all\nwritetimeout = 5000\ndisplayconnects = no\nallowmultiplelogin = yes\n",
        general(&tree),
        settings.secret_file.display(),
    );
    append(files, "manager.conf", &tree, &addition);
    Ok(())
}

fn overlay_http(files: &mut Files, doors: &Doors, offered: &Offered) -> Result<(), ConfigError> {
    let tree = Tree::load(files, "http.conf", OnUnresolved::Fail)?;
    let has_door = doors.leads_to_http() || doors.follows_files && offered.http.is_some();
    let https_port = if has_door {
        HTTPS_PORT
    } else {
        https_port(&tree)
    };
    let mut addition = format!(
        "{}bindaddr = 127.0.0.1\ntlsbindaddr = 127.0.0.1:{https_port}\n",
        general(&tree)
    );
    if offered.https.is_some() && doors.follows_files {
        addition += NO_TLS;
    }
    if has_door {
        let _ = writeln!(addition, "enabled = yes\nbindport = {HTTP_PORT}");
        let general = tree.section("general");
        if general.is_none_or(|section| section.values("sessionlimit").next().is_none()) {
            let limit = MAX_WEB_CLIENTS + OTHER_WEB_CLIENTS;
            let _ = writeln!(addition, "sessionlimit = {limit}");
        }
    }
    append(files, "http.conf", &tree, &addition);
    Ok(())
}

/// Adds an endpoint for the sidecar; without it, Asterisk would log each of its OPTIONS as an unidentified request.
fn overlay_pjsip(files: &mut Files) -> Result<(), ConfigError> {
    const FILE: &str = "pjsip.conf";
    let tree = Tree::load(files, FILE, OnUnresolved::Ignore)?;
    let is_ours = |name: &str| name.eq_ignore_ascii_case(SELF_ENDPOINT);
    if tree.sections.iter().any(|section| is_ours(&section.name)) {
        return Err(ConfigError::ReservedSection {
            file: FILE,
            section: SELF_ENDPOINT.to_owned(),
        });
    }
    if files.contains_key(FILE) {
        append(files, FILE, &tree, &self_endpoint(SELF_ENDPOINT));
    }
    Ok(())
}

/// The section of that endpoint, under this name.
pub(crate) fn self_endpoint(name: &str) -> String {
    format!(
        "[{name}]\ntype = endpoint\nidentify_by = username\ncontext = {SELF_ENDPOINT}\n\
         allow_subscribe = no\nallow_transfer = no\n"
    )
}

/// The port that the user chose for HTTPS, or Asterisk's usual one.
fn https_port(tree: &Tree) -> u16 {
    tree.section("general")
        .and_then(|section| section.values("tlsbindaddr").last())
        .and_then(|address| address.rsplit_once(':')?.1.parse().ok())
        .unwrap_or(8089)
}

fn overlay_modules(files: &mut Files, settings: &OverrideSettings) -> Result<(), ConfigError> {
    let tree = Tree::load(files, "modules.conf", OnUnresolved::Fail)?;
    if tree.section("modules").is_none() {
        append(files, "modules.conf", &tree, "[modules]\nautoload = yes\n");
        return Ok(());
    }
    let webrtc = WEBRTC_MODULES
        .into_iter()
        .filter(|_| settings.doors.has_webrtc());
    require_modules(
        files,
        &NEEDED_MODULES
            .into_iter()
            .chain(webrtc)
            .chain(settings.doors.has_ari.then_some("res_mutestream.so"))
            .collect::<Vec<_>>(),
    );
    Ok(())
}

/// Has Asterisk load these modules, unless modules.conf loads all or names them.
pub(crate) fn require_modules(files: &mut Files, needed: &[&str]) {
    let tree = Tree::load(files, "modules.conf", OnUnresolved::Ignore).unwrap_or_default();
    let Some(modules) = tree.section("modules") else {
        return;
    };
    let is_named = |module: &str| {
        modules
            .variables
            .iter()
            .any(|(_, value)| value.trim_end_matches(".so") == module.trim_end_matches(".so"))
    };
    let loads_all = modules
        .values("autoload")
        .last()
        .is_some_and(parser::is_true);
    let mut addition = String::new();
    for module in needed
        .iter()
        .filter(|module| !loads_all && !is_named(module))
    {
        let _ = writeln!(addition, "load = {module}");
    }
    if !addition.is_empty() {
        append(
            files,
            "modules.conf",
            &tree,
            &format!("[modules](+)\n{addition}"),
        );
    }
}

/// The section header under which options are added to `[general]`: the last value counts, but only in the
/// first section of the name.
pub(crate) fn general(tree: &Tree) -> &'static str {
    if tree.section("general").is_some() {
        "[general](+)\n"
    } else {
        "[general]\n"
    }
}

pub(crate) fn append(files: &mut Files, name: &str, tree: &Tree, addition: &str) {
    let lines = tree.lines.get(name).map_or(&[][..], |lines| lines);
    parser::append(files.entry(name.to_owned()).or_default(), lines, addition);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlaid(list: &[(&str, &str)]) -> Result<Files, ConfigError> {
        overlaid_for(list, false)
    }

    fn overlaid_for(list: &[(&str, &str)], has_webrtc: bool) -> Result<Files, ConfigError> {
        let doors = if has_webrtc {
            "{webrtc: {listen: '0.0.0.0:8088'}}"
        } else {
            "{}"
        };
        let settings = OverrideSettings {
            config_dir: "/run/c/current".into(),
            secret_file: "/run/c/ami-secret.conf".into(),
            changes_user: false,
            doors: &Doors::of(&serde_yaml::from_str(doors).unwrap()),
        };
        let files = list
            .iter()
            .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()));
        let mut sources = Sources {
            files: files.collect(),
            ..Sources::default()
        };
        overlay(&mut sources, &settings).map(|_warnings| sources.files)
    }

    fn last(files: &Files, file: &str, section: &str, name: &str) -> Option<String> {
        let mut files = files.clone();
        files.insert("/run/c/ami-secret.conf".into(), Vec::new());
        let text = String::from_utf8(files[file].clone())
            .unwrap()
            .replace("#include \"/run/c/", "#tryinclude \"");
        files.insert(file.into(), text.into_bytes());
        let tree = Tree::load(&files, file, OnUnresolved::Fail).unwrap();
        let first = tree
            .sections
            .iter()
            .find(|known| known.name == section && !known.is_template)?;
        first.values(name).last().map(str::to_owned)
    }

    #[test]
    fn ami_and_http_are_on_loopback_whatever_the_user_says() {
        let users = "[general]\nenabled=no\nbindaddr=0.0.0.0\nport=5039\ntlsbindaddr=0.0.0.0:8443\ndebug=on\nallowmultiplelogin=no\n[admin]\nsecret=x\n;-- open";
        let files = overlaid(&[("manager.conf", users), ("http.conf", users)]).unwrap();
        for (name, value) in [
            ("enabled", "yes"),
            ("bindaddr", "127.0.0.1"),
            ("port", "15038"),
            ("debug", "on"),
        ] {
            assert_eq!(
                last(&files, "manager.conf", "general", name).as_deref(),
                Some(value),
                "{name}"
            );
        }
        assert_eq!(
            last(&files, "http.conf", "general", "bindaddr").as_deref(),
            Some("127.0.0.1")
        );
        assert_eq!(
            last(&files, "http.conf", "general", "tlsbindaddr").as_deref(),
            Some("127.0.0.1:8443")
        );
        assert_eq!(
            last(&files, "manager.conf", "admin", "secret").as_deref(),
            Some("x")
        );
        for (name, value) in [("read", "all"), ("allowmultiplelogin", "yes")] {
            assert_eq!(
                last(&files, "manager.conf", AMI_USER, name).as_deref(),
                Some(value),
                "{name}"
            );
        }
    }

    #[test]
    fn webrtc_phones_are_served_on_loopback_whatever_the_user_says() {
        let users = "[general]\nenabled=no\nbindaddr=0.0.0.0\nbindport=8088\ntlsbindaddr=0.0.0.0:8089\nsessionlimit=7\n";
        for (list, limit) in [(&[][..], "4196"), (&[("http.conf", users)][..], "7")] {
            let files = overlaid_for(list, true).unwrap();
            for (name, value) in [
                ("enabled", "yes"),
                ("bindaddr", "127.0.0.1"),
                ("bindport", "15088"),
                ("tlsbindaddr", "127.0.0.1:15089"),
                ("sessionlimit", limit),
            ] {
                let found = last(&files, "http.conf", "general", name);
                assert_eq!(found.as_deref(), Some(value), "{name}");
            }
        }
        let files = overlaid(&[("http.conf", "[general]\nenabled=no\n")]).unwrap();
        let enabled = last(&files, "http.conf", "general", "enabled");
        assert_eq!(enabled.as_deref(), Some("no"), "without the WebRTC proxy");
    }

    #[test]
    fn without_any_file_asterisk_still_gets_ours() {
        let files = overlaid(&[]).unwrap();
        assert_eq!(
            last(&files, "manager.conf", "general", "enabled").as_deref(),
            Some("yes")
        );
        assert_eq!(
            last(&files, "modules.conf", "modules", "autoload").as_deref(),
            Some("yes")
        );
        assert_eq!(
            last(&files, "asterisk.conf", "directories", "astetcdir").as_deref(),
            Some("/run/c/current")
        );
    }

    #[test]
    fn a_section_of_our_name_is_refused() {
        let error = overlaid(&[("manager.conf", "[general]\n[PBX-HA]\nsecret=1\n")]).unwrap_err();
        assert_eq!(error.reason(), "ReservedSection");
    }

    #[test]
    fn own_directories_are_set_and_the_users_other_settings_stay() {
        let debian = "[directories]\nastetcdir => /etc/asterisk\nastagidir => /srv/agi\nastrundir => /var/run/x\n\n[options]\nverbose = 3\n";
        let files = overlaid(&[("asterisk.conf", debian)]).unwrap();
        for (name, value) in [
            ("astetcdir", "/run/c/current"),
            ("astagidir", "/srv/agi"),
            ("astrundir", "/run/asterisk"),
        ] {
            assert_eq!(
                last(&files, "asterisk.conf", "directories", name).as_deref(),
                Some(value),
                "{name}"
            );
        }
        assert_eq!(
            last(&files, "asterisk.conf", "options", "verbose").as_deref(),
            Some("3")
        );
        assert_eq!(
            String::from_utf8_lossy(&files["asterisk.conf"])
                .matches("[directories]")
                .count(),
            1
        );
    }

    #[test]
    fn needed_modules_are_added_unless_the_user_names_them() {
        let files = overlaid(&[(
            "modules.conf",
            "[modules]\nautoload=no\nload = res_pjsip.so\nnoload => chan_pjsip.so\n",
        )])
        .unwrap();
        let text = String::from_utf8(files["modules.conf"].clone()).unwrap();
        assert!(text.contains("load = res_pjsip_outbound_registration.so\n"));
        assert!(!text.contains("load = chan_pjsip.so\n"));
        assert_eq!(text.matches("load = res_pjsip.so").count(), 1);
        assert!(!text.contains("res_pjsip_transport_websocket.so"));
        let named = "[modules]\nautoload=no\nnoload => res_srtp.so\n";
        let files = overlaid_for(&[("modules.conf", named)], true).unwrap();
        let text = String::from_utf8(files["modules.conf"].clone()).unwrap();
        assert!(text.contains("load = res_pjsip_transport_websocket.so\n"));
        assert!(!text.contains("load = res_srtp.so\n"));
        let all = "[modules]\nautoload=yes\n";
        assert_eq!(
            overlaid(&[("modules.conf", all)]).unwrap()["modules.conf"],
            all.as_bytes()
        );
    }
}
