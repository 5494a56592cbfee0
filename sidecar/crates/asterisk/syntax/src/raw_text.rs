//! Lossless conversion between strings and Asterisk's text, which is usually but not always UTF-8. A Latin-1 name goes back to Asterisk unchanged.
//!
//! Each invalid byte is mapped to one of the last 256 code points, at the end of the private use planes. A remote party can send these code points
//! too, so none of them ever becomes an ASCII byte, such as a line end or a comma.

use std::borrow::Cow;

/// The character of byte 0.
const FIRST: u32 = 0x0010_FF00;

/// Bytes as a string, which `encode` turns back.
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let is_reserved = |char: char| u32::from(char) >= FIRST;
    if let Ok(text) = std::str::from_utf8(bytes)
        && (text.is_ascii() || !text.contains(is_reserved))
    {
        return text.into();
    }
    let char_of = |byte: u8| char::from_u32(FIRST + u32::from(byte));
    let mut text = String::with_capacity(bytes.len() + 8);
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if is_reserved(char) {
                text.extend(char.encode_utf8(&mut [0; 4]).bytes().filter_map(char_of));
            } else {
                text.push(char);
            }
        }
        text.extend(chunk.invalid().iter().copied().filter_map(char_of));
    }
    text.into()
}

/// The bytes that a string was made of.
pub fn encode(text: &str) -> Cow<'_, [u8]> {
    let byte_of = |char: char| {
        let offset = u32::from(char).checked_sub(FIRST)?;
        u8::try_from(offset).ok().filter(|byte| !byte.is_ascii())
    };
    if !text.chars().any(|char| byte_of(char).is_some()) {
        return text.as_bytes().into();
    }
    let mut bytes = Vec::with_capacity(text.len());
    for char in text.chars() {
        match byte_of(char) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(char.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes.into()
}

/// The lossy form, for messages and for comparing with Asterisk's responses: invalid bytes become the replacement character.
pub fn to_lossy(text: &str) -> String {
    String::from_utf8_lossy(&encode(text)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_name_in_latin_1_comes_back_and_can_be_shown() {
        let name = decode(b"B\xfcro");
        assert_eq!(*encode(&name), *b"B\xfcro");
        assert_eq!(to_lossy(&name), "B\u{fffd}ro");
        assert_eq!(to_lossy("Büro"), "Büro");
    }

    #[test]
    fn the_last_code_points_come_back_and_never_become_ascii() {
        let text: String = ('\u{10ff00}'..=char::MAX).collect();
        assert!(!encode(&text).iter().any(u8::is_ascii));
        assert_eq!(&*encode(&decode(text.as_bytes())), text.as_bytes());
    }

    proptest! {
        #[test]
        fn any_bytes_come_back(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let text = decode(&bytes);
            prop_assert_eq!(&*encode(&text), &*bytes);
        }
    }
}
