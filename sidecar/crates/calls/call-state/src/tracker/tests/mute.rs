//! A recovery makes no member of a conference audible.

use super::*;
use crate::application::Member;

fn member(is_muted: bool, is_waiting: bool) -> Member {
    Member {
        is_muted,
        is_waiting,
        ..Member::default()
    }
}

fn conference(data: &str, member: Option<Member>) -> Application {
    let application = Application::example("ConfBridge", data).unwrap();
    Application {
        member,
        ..application
    }
}

#[test]
fn member_rejoins_with_the_same_profile_and_mute_and_without_a_pin() {
    for (data, member, new_data, template, muted) in [
        ("room", member(true, false), "room", None, "yes"),
        (
            "room,b,guest,m",
            member(true, false),
            "room,b,,m",
            Some("guest"),
            "yes",
        ),
        (
            "\"a,b\",c,guest",
            member(false, false),
            "\"a,b\",c,",
            Some("guest"),
            "no",
        ),
        (
            "room,b,guest",
            member(false, true),
            "room,b,",
            Some("guest"),
            "no",
        ),
    ] {
        let (_, steps) = promoted_in(conference(data, Some(member)));
        let Destination::Application(application) = &redial(&steps).destination else {
            panic!("{steps:?}")
        };
        let set: Vec<_> = application
            .variables
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        assert_eq!(&*application.data, new_data);
        assert_eq!(
            (set[0].0 == "CONFBRIDGE(user,template)").then_some(set[0].1),
            template
        );
        assert!(set.contains(&("CONFBRIDGE(user,pin)", "")), "{set:?}");
        assert_eq!(set.last(), Some(&("CONFBRIDGE(user,startmuted)", muted)));
    }
}

#[test]
fn member_who_might_become_audible_is_ended_and_counted() {
    for (data, member) in [
        ("room", None),
        ("room", Some(member(false, true))),
        ("room,c,\"guest\"", Some(member(true, false))),
    ] {
        let (_, steps) = promoted_in(conference(data, member));
        assert_eq!(steps[0], Step::Unrecoverable(Unrecoverable::MuteUnknown));
        assert_eq!(byes(&steps).len(), 1, "{data}");
    }
}

#[test]
fn mute_is_kept_whether_it_comes_before_or_after_the_answer() {
    for is_early in [false, true] {
        let mut active = tracker(active(1));
        if !is_early {
            call(&mut active, "1");
        }
        for member in [None, Some(member(true, false))] {
            let update = ChannelUpdate {
                application: Some(Box::new(conference("room", member))),
                ..bridged("x.1", "alice")
            };
            active.on_channel_update(at(0), "1", &update);
        }
        if is_early {
            call(&mut active, "1");
        }
        let application = active.greeting()[0].legs[0].application.clone();
        assert_eq!(application.unwrap().member, Some(member(true, false)));
    }
}
