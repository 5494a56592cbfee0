//! Asterisk's /etc/localtime, the only place where it looks for its zone (`ast_tzset` in main/stdtime/localtime.c). The format is that of RFC 8536.
//!
//! Each change of the clocks is listed. The database's own files end with a rule for all later years, and Asterisk cannot read that of every zone.

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Entry of the sidecars' ConfigMap.
pub const FILE: &str = "localtime";
/// Where it is mounted.
pub const PATH: &str = "/etc/localtime";
/// The year 2100. Asterisk takes 1200 changes at most.
const END_SECOND: i64 = 4_102_444_800;

/// The file of `zone`, from 1970 on.
pub fn file(zone: &TimeZone) -> Vec<u8> {
    let changes = zone
        .following(Timestamp::UNIX_EPOCH)
        .map(|it| it.timestamp());
    let times: Vec<_> = [Timestamp::UNIX_EPOCH]
        .into_iter()
        .chain(changes.take_while(|it| it.as_second() < END_SECOND))
        .collect();
    let (mut known, mut kinds, mut names, mut kind_of_time) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for time in &times {
        let info = zone.to_offset_info(*time);
        let place = known.iter().position(|it| *it == info).unwrap_or_else(|| {
            kinds.extend(info.offset().seconds().to_be_bytes());
            kinds.extend([u8::from(info.dst().is_dst()), byte(names.len())]);
            names.extend(info.abbreviation().bytes().chain([0]));
            known.push(info);
            known.len() - 1
        });
        kind_of_time.push(byte(place));
    }
    let header = |times: usize| {
        let counts = [0, 0, 0, times, known.len(), names.len()].map(|it| {
            u32::try_from(it)
                .expect("a zone has few changes")
                .to_be_bytes()
        });
        [b"TZif2".as_slice(), &[0; 15], counts.as_flattened()].concat()
    };
    let seconds: Vec<_> = times
        .iter()
        .flat_map(|it| it.as_second().to_be_bytes())
        .collect();
    // Readers skip the first block, whose times have 32 bits.
    [
        &header(0),
        &kinds,
        &names,
        &header(times.len()),
        &seconds,
        &kind_of_time,
        &kinds,
        &names,
        &b"\n\n"[..],
    ]
    .concat()
}

fn byte(number: usize) -> u8 {
    number.try_into().expect("a zone has few offsets")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_the_zones_offsets_without_a_rule() {
        for name in [
            "UTC",
            "Europe/Vienna",
            "Asia/Jerusalem",
            "Australia/Lord_Howe",
            "Africa/Casablanca",
            "Asia/Kolkata",
        ] {
            let zone = pbx_crds::time_zone::named(Some(name)).unwrap();
            let read = TimeZone::tzif(name, &file(&zone)).unwrap();
            for second in (0..END_SECOND).step_by(1_000_003) {
                let time = Timestamp::from_second(second).unwrap();
                assert_eq!(
                    read.to_offset_info(time),
                    zone.to_offset_info(time),
                    "{name} {time}"
                );
            }
        }
    }
}
