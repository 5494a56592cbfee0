//! A recovery makes no member of a conference audible.

use super::*;
use crate::application::{Application, Member};

const MUTED: Member = Member {
    is_muted: true,
    is_waiting: false,
};
const WAITING: Member = Member {
    is_muted: false,
    is_waiting: true,
};

fn conference(data: &str, member: Option<Member>) -> Application {
    let application = Application::from_dialplan_step("ConfBridge", data, ("in", "5", 1)).unwrap();
    Application {
        member,
        ..application
    }
}

#[test]
fn muted_member_rejoins_muted_with_the_same_profile() {
    let muted = ("CONFBRIDGE(user,startmuted)", "yes");
    let template = ("CONFBRIDGE(user,template)", "guest");
    for (data, member, new_data, variables) in [
        ("room", MUTED, "room", &[muted][..]),
        ("room,b,guest,m", MUTED, "room,b,,m", &[muted, template]),
        ("room,b,guest", Member::default(), "room,b,guest", &[]),
        ("room,b,guest", WAITING, "room,b,guest", &[]),
    ] {
        let (_, steps) = promoted_in(conference(data, Some(member)));
        let recovery::Destination::Application(application) = &redial(&steps).destination else {
            panic!("{steps:?}")
        };
        let set = application
            .variables
            .iter()
            .map(|(name, value)| (&**name, &**value));
        assert_eq!(&*application.data, new_data);
        assert_eq!(set.collect::<Vec<_>>(), variables);
    }
}

#[test]
fn member_who_might_become_audible_is_ended_and_counted() {
    for (data, member) in [
        ("room", None),
        ("room", Some(WAITING)),
        ("\"a,b\",c,guest", Some(MUTED)),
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
        let application = Box::new(conference("room", None));
        for way in [
            ChannelLocation::InApplication("alice".into(), application),
            ChannelLocation::Member(MUTED),
            ChannelLocation::MultiParty,
        ] {
            let call = "x.1".into();
            active.on_channel_update(
                at(0),
                "1",
                &ChannelUpdate {
                    linkedid: call,
                    location: way,
                },
            );
        }
        if is_early {
            call(&mut active, "1");
        }
        let application = active.greeting()[0].legs[0].application.clone();
        assert_eq!(application.unwrap().member, Some(MUTED));
    }
}
