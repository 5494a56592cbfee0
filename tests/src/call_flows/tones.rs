//! The tones by which phones and music are told apart, and their detection in audio of 8 kHz. No IO.

use std::collections::BTreeSet;
use std::f32::consts::TAU;

use super::step::{PHONES, Phone};

const SAMPLES_PER_SECOND: u16 = 8000;
/// 20 ms, in which every tone has a whole number of periods.
pub(super) const FRAME_SAMPLES: usize = 160;
/// Four tones add up without clipping.
const AMPLITUDE: f32 = 8000.0;
pub(super) const MUSIC_HERTZ: u16 = 2500;
/// baresip hangs up at the end of its file.
const VOICE_SECONDS: usize = 120;

/// Every phone changes its tone at the kill. So audio from before the kill, in a buffer or a recording, proves nothing about the time after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Period {
    BeforeKill = 500,
    AfterKill = 1300,
}

/// Above the ringback tone, and 200 Hz from the next.
fn voice_hertz(phone: Phone, period: Period) -> u16 {
    period as u16 + 200 * u16::from(phone)
}

/// The phones whose tone fills at least `frames` frames.
pub(super) fn voices(samples: &[i16], period: Period, frames: usize) -> BTreeSet<Phone> {
    let is_heard = |phone: &Phone| has_tone(samples, voice_hertz(*phone, period), frames);
    PHONES.into_iter().filter(is_heard).collect()
}

/// The number of frames that a phone's tone fills.
pub(super) fn voice_frames(samples: &[i16], phone: Phone, period: Period) -> usize {
    filled_frames(samples, voice_hertz(phone, period)).count()
}

/// Whether a tone fills at least `frames` frames.
pub(crate) fn has_tone(samples: &[i16], hertz: u16, frames: usize) -> bool {
    filled_frames(samples, hertz).take(frames).count() == frames
}

/// By Goertzel's algorithm.
fn filled_frames(samples: &[i16], hertz: u16) -> impl Iterator<Item = &[i16; FRAME_SAMPLES]> {
    let factor = 2.0 * radians_per_sample(hertz).cos();
    let is_filled = move |frame: &&[i16; FRAME_SAMPLES]| {
        let (last, before) = frame.iter().fold((0.0, 0.0), |(last, before), sample| {
            (f32::from(*sample) + factor * last - before, last)
        });
        let power: f32 = last * last + before * before - factor * last * before;
        2.0 * power.sqrt() / f32::from(FRAME_SAMPLES as u16) > AMPLITUDE / 3.0
    };
    samples
        .as_chunks::<FRAME_SAMPLES>()
        .0
        .iter()
        .filter(is_filled)
}

/// A phone's tone as a WAV file.
pub(super) fn voice(phone: Phone, period: Period) -> Vec<u8> {
    let chunk =
        |name: &[u8], body: &[u8]| [name, &(body.len() as u32).to_le_bytes(), body].concat();
    // PCM, one channel, samples and bytes per second in two words each, bytes and bits per sample.
    let format = [
        1,
        1,
        SAMPLES_PER_SECOND,
        0,
        2 * SAMPLES_PER_SECOND,
        0,
        2,
        16,
    ]
    .map(u16::to_le_bytes);
    let data = second_of(voice_hertz(phone, period)).repeat(VOICE_SECONDS);
    let wave = [
        b"WAVE".to_vec(),
        chunk(b"fmt ", format.as_flattened()),
        chunk(b"data", &data),
    ];
    chunk(b"RIFF", &wave.concat())
}

/// A second of a tone, in Asterisk's format `sln`.
pub(super) fn second_of(hertz: u16) -> Vec<u8> {
    let sample = |at: u16| (AMPLITUDE * (radians_per_sample(hertz) * f32::from(at)).sin()) as i16;
    (0..SAMPLES_PER_SECOND)
        .flat_map(|at| sample(at).to_le_bytes())
        .collect()
}

fn radians_per_sample(hertz: u16) -> f32 {
    TAU * f32::from(hertz) / f32::from(SAMPLES_PER_SECOND)
}
