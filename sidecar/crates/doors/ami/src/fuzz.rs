//! The fuzz target of everything in this crate that parses input.

use pbx_syntax::ami::{ActionReader, MessageReader};

/// Parses the bytes as input from a client and from Asterisk, and checks that splitting them in two changes nothing. Also parses
/// them as an action file, an event filter, an event mask and a query for transactions.
pub fn fuzz_one(bytes: &[u8]) {
    let (unsplit, split) = (collect(&[bytes]), collect(&halves(bytes)));
    assert_eq!(unsplit, split, "the split changed what was read");
    crate::queue::parse_actions(bytes).ok();
    let text = String::from_utf8_lossy(bytes);
    crate::filter::fuzz_one(&text);
    crate::class::Classes::of_mask(&text);
    crate::queue::ListFilter::parse("desk", &text).ok();
}

fn halves(bytes: &[u8]) -> [&[u8]; 2] {
    let at = bytes
        .first()
        .map_or(0, |byte| usize::from(*byte) % bytes.len());
    let (one, two) = bytes.split_at(at);
    [one, two]
}

fn collect(pieces: &[&[u8]]) -> (Vec<String>, Vec<String>) {
    let (mut actions, mut messages) = (Vec::new(), Vec::new());
    let mut from_client = ActionReader::default();
    let mut from_asterisk = MessageReader::default();
    for piece in pieces {
        from_client.push(piece);
        while from_client.fetch() {
            actions.push(match from_client.front().expect("just fetched") {
                Ok(frame) => format!(
                    "{frame:?} {:?}",
                    crate::restrict::missing(&frame, crate::class::Classes::from_bits(0))
                ),
                Err(fault) => fault.to_string(),
            });
            from_client.pop();
        }
        from_asterisk.push(piece);
        while let Ok(true) = from_asterisk.fetch() {
            messages.push(format!("{:?}", from_asterisk.front()));
            from_asterisk.pop();
        }
    }
    (actions, messages)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_bytes_are_read_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            super::fuzz_one(&bytes);
        }
    }
}
