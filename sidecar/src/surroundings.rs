//! What a server gives its Asterisk beside the files, and how that differs from the other servers: the time zone, and fail2ban.

use std::path::Path;

use jiff::Timestamp;
use jiff::civil::date;
use jiff::tz::TimeZone;
use pbx_api::View;
use pbx_crds::report::Surroundings;

/// Asterisk reads this file, and not `TZ`.
const LOCAL_TIME: &str = "/etc/localtime";
const FAIL2BAN_SOCKET: &str = "/run/fail2ban/fail2ban.sock";

/// Those of this server.
#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change these paths"
)]
pub fn read() -> Surroundings {
    let zone = std::fs::read(LOCAL_TIME).ok();
    let zone = zone.and_then(|it| TimeZone::tzif("local", &it).ok());
    Surroundings {
        time_zone: offsets(&zone.unwrap_or(TimeZone::UTC), Timestamp::now()),
        has_fail2ban: Path::new(FAIL2BAN_SOCKET).exists(),
    }
}

/// Zones of different names may have the same time, as Berlin and Vienna do.
fn offsets(zone: &TimeZone, now: Timestamp) -> String {
    let year = now.to_zoned(TimeZone::UTC).year();
    let [january, july] = [1, 7].map(|month| {
        let day = date(year, month, 15).to_zoned(TimeZone::UTC);
        zone.to_offset(day.map_or(now, |it| it.timestamp()))
    });
    if january == july {
        return format!("UTC{january}");
    }
    format!("UTC{january} in January and UTC{july} in July")
}

/// The message of `ServerDiffers`. Any peer's fail2ban counts, so that the warning stays when this server takes over.
pub fn difference(view: &View) -> Option<String> {
    let of = |seat: usize| {
        let node = view.nodes.get(seat)?;
        Some((&node.name, node.report.as_ref()?.surroundings.as_ref()?))
    };
    let (name, own) = of(view.own)?;
    let of_zone = view.active.and_then(of).filter(|(_, it)| it.time_zone != own.time_zone).map(|(active, it)| {
        format!(
            "the time zone of {name} is {}, and that of {active} is {}, so a failover shifts opening hours and call records: \
             give both the same by timedatectl set-timezone",
            own.time_zone, it.time_zone
        )
    });
    let mut all = (0..view.nodes.len()).filter_map(of);
    let of_fail2ban = all.find(|(_, it)| it.has_fail2ban && !own.has_fail2ban).map(|(peer, _)| {
        format!("fail2ban runs on {peer}, but not on {name}, where passwords could be guessed without a ban: install it there with the same jails")
    });
    of_zone
        .into_iter()
        .chain(of_fail2ban)
        .reduce(|one, other| format!("{one}; {other}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_told_by_its_offsets() {
        let of = |rule| {
            offsets(
                &TimeZone::posix(rule).unwrap(),
                "2027-01-05T00:00Z".parse().unwrap(),
            )
        };
        assert_eq!(of("UTC0"), "UTC+00");
        assert_eq!(
            of("CET-1CEST,M3.5.0,M10.5.0/3"),
            "UTC+01 in January and UTC+02 in July"
        );
    }
}
