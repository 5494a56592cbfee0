//! Certificates and keys that the files name outside of the managed folder, such as certbot's. They travel inside its versions, so a renewal on any
//! server reaches all, and nothing is written to a path that Asterisk's user has chosen.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use pbx_crds::managed_dir::MANIFEST;
use pbx_support::fs::{File, Pinned};
use pbx_syntax::raw_text;

use crate::reading::parser::{self, Statement};
use crate::reading::sources::{FILE_LIMIT_BYTES, Files, is_configuration};

/// The folder of a version that has them.
pub const FOLDER: &str = "pbx-ha-outside";
/// Lists of authorities are not among them: each server's packages keep those.
const OPTIONS: [&str; 12] = [
    "cert_file",
    "priv_key_file",
    "dtls_cert_file",
    "dtls_private_key",
    "dtlscertfile",
    "dtlsprivatekey",
    "private_key_file",
    "sslcert",
    "sslprivatekey",
    "tlscert",
    "tlscertfile",
    "tlsprivatekey",
];
/// For a name with this part, PJSIP also loads siblings that no file names (`init_ossl_ctx` in `ssl_sock_ossl.c`).
const ONE_OF_SEVERAL: &str = "_rsa.";

/// The name of the copy of `path` in a version.
pub fn name_of(path: &str) -> String {
    format!("{FOLDER}/{}", path.replace('+', "++").replace('/', "+"))
}

/// The paths that the file `name` names, each with the bytes of its line.
fn named_in(name: &str, text: &[u8]) -> Vec<(String, Range<usize>)> {
    let has = |word: &&str| memchr::memmem::find(text, word.as_bytes()).is_some();
    if !is_configuration(name) || !["cert", "key"].iter().any(has) {
        return Vec::new();
    }
    let path_of = |line: parser::Line| {
        let Statement::Variable { name, value, .. } = &line.statement else {
            return None;
        };
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "/._-+@".contains(it);
        let is_outside = value.starts_with('/') && !value.starts_with("/etc/asterisk/");
        let option = name.to_ascii_lowercase();
        (OPTIONS.contains(&option.trim_start_matches("endpoint/"))
            && is_outside
            && value.chars().all(is_plain)
            && value.len() < 200
            && !value.contains(ONE_OF_SEVERAL))
        .then(|| (value.to_string(), line.bytes.clone()))
    };
    parser::parse(text)
        .into_iter()
        .filter_map(path_of)
        .collect()
}

/// The paths that these files name, each given by its name and its content.
pub fn named<'a>(files: impl Iterator<Item = (&'a String, &'a Vec<u8>)>) -> BTreeSet<String> {
    let all = files.flat_map(|(name, text)| named_in(name, text));
    all.map(|(path, _)| path).collect()
}

/// This server's file and its modification time, unless it has none that Asterisk could use. Blocks.
#[expect(clippy::disallowed_methods, reason = "the path is pinned")]
pub fn read(path: &str) -> Option<(Vec<u8>, i64)> {
    let pinned = Pinned::named(path).ok()?;
    let found = pinned.metadata().ok().filter(std::fs::Metadata::is_file)?;
    let mut bytes = Vec::new();
    let mut file = File::open(pinned.path())
        .ok()?
        .take(FILE_LIMIT_BYTES as u64);
    file.read_to_end(&mut bytes).ok()?;
    memchr::memmem::find(&bytes, b"-----BEGIN ")?;
    Some((bytes, found.mtime()))
}

/// Has the `files` of `folder` name their copies. A folder that is no version yet gets them here, so that its first version changes nothing.
pub(crate) fn use_copies(files: &mut Files, folder: &Path) {
    if !folder.join(MANIFEST).exists() {
        let paths = named(files.iter());
        files.extend(
            paths
                .iter()
                .filter_map(|it| Some((name_of(it), read(it)?.0))),
        );
    }
    let copies = files.keys().filter(|name| name.starts_with(FOLDER));
    let copies: BTreeSet<String> = copies.cloned().collect();
    for (name, text) in files.iter_mut().filter(|_| !copies.is_empty()) {
        // From the end, so that the earlier offsets hold.
        for (path, bytes) in named_in(name, text).into_iter().rev() {
            let copy = name_of(&path);
            if copies.contains(&copy) {
                let line = raw_text::decode(&text[bytes.clone()]);
                let line = line.replacen(&path, &format!("/etc/asterisk/{copy}"), 1);
                text.splice(bytes, raw_text::encode(&line).iter().copied());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_certificate_that_exists_outside_is_replaced_by_its_copy() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        std::fs::write(path("a.pem"), "-----BEGIN CERTIFICATE-----").unwrap();
        std::fs::write(path("token"), "no certificate").unwrap();
        let text = |certificate: &str| {
            let (pem, token, absent) = (path("a.pem"), path("token"), path("absent"));
            format!(
                "[tls]\ncert_file = {certificate} ; renewed\nca_list_file={pem}\npriv_key_file={token}\ndtls_cert_file={absent}\n"
            )
        };
        let mut files = Files::from([("pjsip.conf".into(), text(&path("a.pem")).into())]);
        use_copies(&mut files, folder.path());
        let copy = name_of(&path("a.pem"));
        assert_eq!(
            files["pjsip.conf"],
            text(&format!("/etc/asterisk/{copy}")).as_bytes()
        );
        assert_eq!(Vec::from_iter(files.keys()), [&copy, "pjsip.conf"]);
    }
}
