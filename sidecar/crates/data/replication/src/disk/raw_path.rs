//! The wire format of paths in any encoding. Pure.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

/// A path in any encoding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct RawPath(Box<OsStr>);

/// JSON strings cannot hold arbitrary bytes.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Encoded {
    Text(String),
    Bytes(Vec<u8>),
}

impl From<Encoded> for RawPath {
    fn from(encoded: Encoded) -> Self {
        match encoded {
            Encoded::Text(text) => OsString::from(text).into(),
            Encoded::Bytes(bytes) => OsString::from_vec(bytes).into(),
        }
    }
}

impl From<RawPath> for Encoded {
    fn from(raw_path: RawPath) -> Self {
        let text = raw_path.0.into_os_string().into_string();
        text.map_or_else(|other| Self::Bytes(other.into_vec()), Self::Text)
    }
}

impl From<OsString> for RawPath {
    fn from(path: OsString) -> Self {
        Self(path.into())
    }
}

impl From<PathBuf> for RawPath {
    fn from(path: PathBuf) -> Self {
        path.into_os_string().into()
    }
}

impl From<&str> for RawPath {
    fn from(path: &str) -> Self {
        OsString::from(path).into()
    }
}

impl AsRef<Path> for RawPath {
    fn as_ref(&self) -> &Path {
        Path::new(&self.0)
    }
}

impl RawPath {
    /// The number of path components; none if one is not a plain name and could escape the folder.
    pub fn component_count(&self) -> Option<usize> {
        let mut components = self.as_ref().components();
        let is_valid = components.all(|component| matches!(component, Component::Normal(_)));
        is_valid.then(|| self.as_ref().components().count())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;

    #[test]
    fn path_in_any_encoding_round_trips() {
        for name in [
            &b"INBOX/msg0000.txt"[..],
            b"B\xfcro/1",
            "Büro/1".as_bytes(),
            b"",
        ] {
            let raw_path = RawPath::from(PathBuf::from(OsStr::from_bytes(name)));
            let json = serde_json::to_vec(&raw_path).unwrap();
            assert_eq!(serde_json::from_slice::<RawPath>(&json).unwrap(), raw_path);
        }
    }

    #[test]
    fn escaping_path_has_no_component_count() {
        for (path, names) in [
            ("default/100", Some(2)),
            ("", Some(0)),
            ("..", None),
            ("/a", None),
            ("a/../b", None),
        ] {
            assert_eq!(RawPath::from(path).component_count(), names, "{path}");
        }
    }
}
