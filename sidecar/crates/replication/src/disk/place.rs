//! The wire format of paths in any encoding. Pure.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};

/// A path in any encoding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct Place(Box<OsStr>);

/// JSON strings cannot hold arbitrary bytes.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Encoded {
    Text(String),
    Bytes(Vec<u8>),
}

impl From<Encoded> for Place {
    fn from(encoded: Encoded) -> Self {
        match encoded {
            Encoded::Text(text) => OsString::from(text).into(),
            Encoded::Bytes(bytes) => OsString::from_vec(bytes).into(),
        }
    }
}

impl From<Place> for Encoded {
    fn from(place: Place) -> Self {
        let text = place.0.into_os_string().into_string();
        text.map_or_else(|other| Self::Bytes(other.into_vec()), Self::Text)
    }
}

impl From<OsString> for Place {
    fn from(path: OsString) -> Self {
        Self(path.into())
    }
}

impl From<PathBuf> for Place {
    fn from(path: PathBuf) -> Self {
        path.into_os_string().into()
    }
}

impl From<&str> for Place {
    fn from(path: &str) -> Self {
        OsString::from(path).into()
    }
}

impl AsRef<Path> for Place {
    fn as_ref(&self) -> &Path {
        Path::new(&self.0)
    }
}

impl Place {
    /// The number of path components; none if one is not a plain name and could escape the folder.
    pub fn names(&self) -> Option<usize> {
        let mut parts = self.as_ref().components();
        let is_sound = parts.all(|part| matches!(part, Component::Normal(_)));
        is_sound.then(|| self.as_ref().components().count())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;

    #[test]
    fn a_name_in_any_encoding_survives() {
        for name in [
            &b"INBOX/msg0000.txt"[..],
            b"B\xfcro/1",
            "Büro/1".as_bytes(),
            b"",
        ] {
            let place = Place::from(PathBuf::from(OsStr::from_bytes(name)));
            let json = serde_json::to_vec(&place).unwrap();
            assert_eq!(serde_json::from_slice::<Place>(&json).unwrap(), place);
        }
    }

    #[test]
    fn a_path_that_leads_out_has_no_names() {
        for (path, names) in [
            ("default/100", Some(2)),
            ("", Some(0)),
            ("..", None),
            ("/a", None),
            ("a/../b", None),
        ] {
            assert_eq!(Place::from(path).names(), names, "{path}");
        }
    }
}
