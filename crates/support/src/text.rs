//! A text file that a person has written: UTF-8, with or without the byte-order mark that some editors put first.
//! Asterisk's files and the text of remote parties are not read here: they stay bytes.

use std::io::{self, ErrorKind};
use std::path::Path;

/// Fails with [`ErrorKind::InvalidData`] for another encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    match encoding_rs::UTF_8.decode_with_bom_removal(bytes) {
        (text, false) => Ok(text.into_owned()),
        (_, true) => Err(io::Error::new(
            ErrorKind::InvalidData,
            "it is not in UTF-8: save it as UTF-8",
        )),
    }
}

/// Reads a file outside Asterisk's folders.
#[allow(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change these paths"
)]
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_dropped_and_another_encoding_is_named() {
        assert_eq!(decode("\u{feff}Zoë\r\n".as_bytes()).unwrap(), "Zoë\r\n");
        for other in [&b"Zo\xeb"[..], b"\xff\xfeZ\0"] {
            assert!(
                decode(other)
                    .unwrap_err()
                    .to_string()
                    .contains("save it as UTF-8")
            );
        }
    }
}
