//! The database's own position: a key that shows whether it is still the database that the index describes. Pure.

use crate::rules::{Header, Key, Origin};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    None,
    /// Release 0.1.0 has written its epoch here.
    Epoch,
    Position {
        index: u64,
        /// Grows with each write of the marker.
        number: u64,
    },
}

/// How a database relates to the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lineage {
    Same,
    /// Neither has a marker: the database is as new as the index.
    New,
    /// It has keys from before the index was made.
    Unversioned,
    /// A release without versions has run on it since.
    Downgraded,
    /// It was deleted, or comes from elsewhere.
    Replaced,
    RolledBack,
}

impl Marker {
    pub fn parse(text: &str) -> Self {
        let numbers: Vec<_> = text.split_ascii_whitespace().map(str::parse).collect();
        match numbers[..] {
            [] => Self::None,
            [_, Ok(index), Ok(number)] => Self::Position { index, number },
            _ => Self::Epoch,
        }
    }

    /// The value of the next marker, and its number. Its first word is always 0.
    pub fn next(header: &Header) -> (String, u64) {
        let number = header
            .markers
            .get(&Key::default())
            .map_or(1, |number| number + 1);
        (format!("0 {} {number}", header.id), number)
    }

    pub fn lineage(self, header: &Header) -> Lineage {
        match (self, header.markers.get(&Key::default())) {
            (Self::Position { index, number }, expected) if index == header.id => {
                if expected.is_none_or(|expected| number >= *expected) {
                    Lineage::Same
                } else {
                    Lineage::RolledBack
                }
            }
            (Self::None, None) => Lineage::New,
            (_, None) => Lineage::Unversioned,
            (Self::Epoch, Some(_)) => Lineage::Downgraded,
            (_, Some(_)) => Lineage::Replaced,
        }
    }
}

impl Lineage {
    /// The most that differences in such a database can count for.
    pub fn max_origin(self) -> Origin {
        match self {
            Self::Same => Origin::Service,
            Self::New => Origin::Unwatched,
            Self::Unversioned | Self::Downgraded | Self::Replaced => Origin::Damage,
            Self::RolledBack => Origin::Rollback,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_tells_a_restored_a_deleted_and_a_downgraded_database_apart() {
        let mut header = Header {
            id: 7,
            ..Header::default()
        };
        let lineage = |text: &str, header: &Header| Marker::parse(text).lineage(header);
        assert_eq!(lineage("", &header), Lineage::New);
        assert_eq!(lineage("12", &header), Lineage::Unversioned);
        header.markers.insert(Key::default(), 5);
        assert_eq!(Marker::next(&header), ("0 7 6".into(), 6));
        for (text, expected) in [
            ("0 7 5", Lineage::Same),
            ("0 7 6", Lineage::Same),
            ("0 7 4", Lineage::RolledBack),
            ("0 8 5", Lineage::Replaced),
            ("", Lineage::Replaced),
            ("12", Lineage::Downgraded),
        ] {
            assert_eq!(lineage(text, &header), expected, "{text}");
        }
    }
}
