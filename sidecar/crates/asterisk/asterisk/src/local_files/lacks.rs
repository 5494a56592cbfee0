//! What a configuration calls for and Asterisk's file system lacks, and mail that waits there: a sentence for each. Blocks.

use jiff::Timestamp;
use pbx_asterisk_config::{Kind, NamedFiles, Need};
use pbx_syntax::raw_text;
use rustix::fs::Access;
use rustix::io::Errno;

use super::root::Root;

/// The file name endings of Asterisk's formats.
pub const FORMATS: [&str; 30] = [
    "gsm", "wav", "ulaw", "alaw", "g722", "sln", "sln16", "WAV", "wav49", "wav16", "g729", "g723",
    "g719", "ilbc", "mp3", "ogg", "opus", "pcm", "ul", "al", "au", "raw", "siren7", "siren14",
    "sln12", "sln24", "sln32", "sln44", "sln48", "vox",
];
/// Where the supplied image's sendmail keeps mail until the server has taken it: `docker/sendmail`.
const UNSENT_MAIL: &str = "/var/spool/asterisk/recording/unsent-mail";
const REPLICATED_MUSIC: &str = "/var/lib/asterisk/moh";
const REPLICATED_SOUNDS: &str = "/var/lib/asterisk/sounds/custom";
/// Longer than a working server takes.
const SENDING_SECONDS: i64 = 15;

pub fn find(named: &NamedFiles, root: &Root) -> Vec<String> {
    let sound_dirs = sound_dirs(named, root);
    let lacks = named.needs.iter().filter_map(|(need, place)| {
        let lack = match need.kind {
            Kind::Sound => of_sound(&need.name, &sound_dirs, root),
            Kind::MusicClass => of_music(&need.name, named, root),
            _ => of_file(need, named, root),
        };
        Some(raw_text::to_lossy(&format!("{place}: {}", lack?)))
    });
    unsent_mail(root).into_iter().chain(lacks).collect()
}

fn of_file(need: &Need, named: &NamedFiles, root: &Root) -> Option<String> {
    let (name, paths) = (&need.name, named.paths_of(need));
    let Some(found) = paths.iter().find(|path| !root.lacks(path)) else {
        return Some(match need.kind {
            Kind::MailProgram => format!(
                "voicemail is to be sent by e-mail, and there is no {name}; with delete=yes such a message is lost: install it, or set mailcmd"
            ),
            Kind::Certificate => {
                format!("there is no certificate or key {name}: put it there, or correct the path")
            }
            Kind::Agi if !name.starts_with('/') => format!(
                "there is no program {name} in {}: put it there on every node, or name it by its whole path",
                named.agi_dir
            ),
            _ => format!("there is no program {name}: install it, or correct the name"),
        });
    };
    if need.kind == Kind::Certificate {
        return None;
    }
    if root.stat(found).ok()?.st_mode & 0o111 == 0 || root.is_root_only(found, Access::EXEC_OK) {
        return Some(format!(
            "{found} is not executable for Asterisk: give it the mode 755"
        ));
    }
    of_interpreter(found, named, root)
}

/// The program after `#!`, or after `#!/usr/bin/env`.
fn of_interpreter(script: &str, named: &NamedFiles, root: &Root) -> Option<String> {
    let head = root.head(script).ok()?;
    let head = raw_text::decode(&head);
    if head.starts_with("\u{feff}#!") {
        return Some(format!(
            "{script} cannot start, since it begins with a byte-order mark: save it without one"
        ));
    }
    let line = head.strip_prefix("#!")?.split('\n').next()?;
    let mut words = line.split([' ', '\t']).filter(|word| !word.is_empty());
    let first = words.next()?;
    let is_env = first.ends_with("/env") && !root.lacks(first);
    let name = if is_env {
        words.find(|word| !word.starts_with('-') && !word.contains('='))?
    } else {
        first
    };
    if name.ends_with('\r') {
        return Some(format!(
            "{script} cannot start, since it has the line ends of Windows: save it with those of Unix"
        ));
    }
    let interpreter = Need {
        kind: Kind::Program,
        name: name.into(),
    };
    named.paths_of(&interpreter).iter().all(|path| root.lacks(path)).then(|| {
        format!("{script} cannot start, since there is no {name}: install it, in a pod by an image of your own, or correct the script's first line")
    })
}

/// A call's language is not known before, so a sound of any counts.
fn sound_dirs(named: &NamedFiles, root: &Root) -> Vec<String> {
    let sounds = format!("{}/sounds", named.data_dir);
    let mut languages = root.list(&sounds).unwrap_or_default();
    languages.retain(|name| !name.contains('.') && !root.lacks(&format!("{sounds}/{name}")));
    languages.sort_by_key(|name| name != "en");
    let of_languages = languages
        .iter()
        .map(|language| format!("{sounds}/{language}"));
    [sounds.clone()].into_iter().chain(of_languages).collect()
}

fn of_sound(name: &str, dirs: &[String], root: &Root) -> Option<String> {
    let mut stems: Vec<_> = dirs.iter().map(|dir| format!("{dir}/{name}")).collect();
    let mut place = format!(" in {}", dirs.first()?);
    if name.starts_with('/') {
        (stems, place) = (vec![name.to_owned()], String::new());
    }
    let paths = stems
        .iter()
        .flat_map(|stem| FORMATS.map(|format| format!("{stem}.{format}")));
    let mut closed = None;
    for path in paths.filter(|path| !root.lacks(path)) {
        if !root.is_root_only(&path, Access::READ_OK) {
            return None;
        }
        closed = Some(format!(
            "Asterisk may not read {path}: give it the mode 644"
        ));
    }
    let is_replicated =
        |dir: &String| super::sounds::is_same(&format!("{dir}/custom"), REPLICATED_SOUNDS, root);
    if closed.is_none() && name.starts_with("custom/") && dirs.first().is_some_and(is_replicated) {
        return Some(format!(
            "there is no sound {name}: put its file into {REPLICATED_SOUNDS}, and name it without an ending such as .wav"
        ));
    }
    closed.or_else(|| Some(format!(
        "there is no sound {name}{place}: put it into {REPLICATED_SOUNDS}, which is replicated, and name it by its whole path, without an ending such as .wav"
    )))
}

fn of_music(class: &str, named: &NamedFiles, root: &Root) -> Option<String> {
    let Some(folder) = named.music.get(&class.to_ascii_lowercase()) else {
        return Some(format!(
            "musiconhold.conf has no class {class}: add it, or correct the name"
        ));
    };
    let is_empty = |folder: &String| {
        root.list(folder)
            .map_or_else(|error| error == Errno::NOENT, |names| names.is_empty())
    };
    let shown = folder.as_ref().filter(|it| is_empty(it))?;
    let remedy = if shown.starts_with(REPLICATED_MUSIC) {
        "put one there".to_owned()
    } else {
        format!("put one into {REPLICATED_MUSIC}, which is replicated, and make that its directory")
    };
    Some(format!(
        "the music class {class} has no file in {shown}, so callers hear silence: {remedy}"
    ))
}

fn unsent_mail(root: &Root) -> Option<String> {
    let names = root.list(UNSENT_MAIL).ok()?;
    let mut mails = names
        .iter()
        .filter_map(|name| root.stat(&format!("{UNSENT_MAIL}/{name}")).ok());
    mails.any(|mail| mail.st_mtime + SENDING_SECONDS < Timestamp::now().as_second()).then(|| {
        format!(
            "mail could not be sent, and is kept in {UNSENT_MAIL}: `sendmail -q` in the active's container asterisk tries again, and prints why it \
             fails; the usual causes are the file msmtprc and a wrong address"
        )
    })
}
