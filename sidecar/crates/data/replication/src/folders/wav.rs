//! Repairs the header of a recording whose writer was killed. Asterisk fills in the lengths only when it closes the file (`update_header` in
//! `formats/format_wav.c` and `format_wav_gsm.c`), and players take a length of 0 at its word.

use std::fs::{File, FileTimes};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use pbx_support::fs::OpenConfined as _;

pub(super) const PCM_HEADER_BYTES: usize = 44;
pub(super) const GSM_HEADER_BYTES: usize = 60;
/// A frame of Microsoft's GSM format, and its samples.
const GSM_FRAME: (u32, u32) = (65, 320);

/// The fields to write, by offset, if `header` is one of Asterisk's and says that no audio follows although some does.
fn corrections(header: &[u8; GSM_HEADER_BYTES], file_bytes: u64) -> Option<Vec<(u64, u32)>> {
    let total = u32::try_from(file_bytes).ok()?;
    if header[..4] != *b"RIFF" || header[8..16] != *b"WAVEfmt " {
        return None;
    }
    let is_empty = |end: &usize| header[end - 8..*end] == *b"data\0\0\0\0";
    let end = [PCM_HEADER_BYTES, GSM_HEADER_BYTES]
        .into_iter()
        .find(is_empty)?;
    // A closed file without audio may have other chunks after it.
    let riff_bytes = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
    let audio = total
        .checked_sub(end as u32)
        .filter(|audio| *audio > 0 && riff_bytes as usize <= end)?;
    Some(lengths(end as u32, audio))
}

/// The fields that state a file's length, by offset.
fn lengths(header_bytes: u32, audio_bytes: u32) -> Vec<(u64, u32)> {
    let riff_bytes = audio_bytes.saturating_add(header_bytes - 8);
    let mut fields = vec![(4, riff_bytes), (u64::from(header_bytes) - 4, audio_bytes)];
    if header_bytes as usize == GSM_HEADER_BYTES {
        fields.push((48, (audio_bytes / GSM_FRAME.0).saturating_mul(GSM_FRAME.1)));
    }
    fields
}

/// Makes the header say that all which follows it is audio.
pub(super) fn set_lengths(file: &File, header_bytes: u64) -> io::Result<()> {
    let audio_bytes = file.metadata()?.len().saturating_sub(header_bytes);
    let fields = lengths(
        header_bytes as u32,
        u32::try_from(audio_bytes).unwrap_or(u32::MAX),
    );
    fields
        .into_iter()
        .try_for_each(|(offset, value)| file.write_all_at(&value.to_le_bytes(), offset))
}

/// `file` is `path`, open for reading, and nobody writes to it. Returns whether it was changed.
pub fn repair(file: &File, path: &Path) -> io::Result<bool> {
    let mut header = [0; GSM_HEADER_BYTES];
    let is_wav = path
        .extension()
        .is_some_and(|kind| kind.eq_ignore_ascii_case("wav"));
    if !is_wav || file.read_exact_at(&mut header, 0).is_err() {
        return Ok(false);
    }
    let metadata = file.metadata()?;
    let Some(fields) = corrections(&header, metadata.len()) else {
        return Ok(false);
    };
    let mut options = File::options();
    let file = options.write(true).open_no_follow(path)?;
    for (offset, value) in fields {
        file.write_all_at(&value.to_le_bytes(), offset)?;
    }
    // The time tells when the recording ended; only its owner may set it.
    let _ = file.set_times(FileTimes::new().set_modified(metadata.modified()?));
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(end: usize, riff_bytes: u32, audio: u32) -> [u8; GSM_HEADER_BYTES] {
        let mut header = [1; GSM_HEADER_BYTES];
        header[..16]
            .copy_from_slice(&[b"RIFF", &riff_bytes.to_le_bytes()[..], b"WAVEfmt "].concat());
        header[end - 8..end].copy_from_slice(&[*b"data", audio.to_le_bytes()].concat());
        header
    }

    #[test]
    fn only_an_unfinished_header_is_corrected() {
        assert_eq!(
            corrections(&header(44, 0, 0), 1044),
            Some(vec![(4, 1036), (40, 1000)])
        );
        assert_eq!(
            corrections(&header(60, 52, 0), 710),
            Some(vec![(4, 702), (56, 650), (48, 3200)])
        );
        assert_eq!(corrections(&header(44, 1036, 1000), 1044), None);
        assert_eq!(corrections(&header(44, 1036, 0), 1044), None, "tags follow");
        assert_eq!(corrections(&header(60, 52, 0), 60), None);
    }
}
