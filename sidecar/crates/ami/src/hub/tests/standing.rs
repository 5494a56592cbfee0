//! How the hub reports that it is not ready, and failed logins.

use super::*;

/// Answers the hub's query for its own permissions.
fn tell_rights(world: &mut World, answer: &str) {
    let heard = world.heard();
    assert!(heard.contains("Command: manager show user hub"), "{heard}");
    let id = id_in(&heard);
    world.say(&answer.replace("{id}", &id));
}

#[test]
fn a_user_who_never_hears_that_asterisk_is_booted_is_named() {
    for (answer, problem) in [
        (
            "Response: Success\r\nActionID: {id}\r\nOutput:          read perm: call,reporting\r\n\r\n",
            "hears no events of system, log,",
        ),
        (
            "Response: Error\r\nActionID: {id}\r\nMessage: Permission denied\r\n\r\n",
            "write = all",
        ),
    ] {
        let mut world = World::new();
        world.log_in_upstream();
        world.pass(Duration::from_secs(2));
        tell_rights(&mut world, answer);
        let fault = world.hub.upstream_fault().unwrap();
        assert!(
            fault.contains("the user hub of manager.conf") && fault.contains(problem),
            "{fault}"
        );
    }
}

#[test]
fn an_asterisk_that_boots_is_told_from_that() {
    let mut world = World::new();
    world.log_in_upstream();
    assert_eq!(world.heard(), "");
    world.pass(Duration::from_secs(2));
    tell_rights(
        &mut world,
        "Response: Success\r\nActionID: {id}\r\nOutput:          read perm: system,call,all\r\n\r\n",
    );
    let standing = world.hub.take_standing();
    assert!(matches!(standing, Some(Standing::Unready(why)) if why.contains("booting")));
    assert_eq!(world.hub.upstream_fault(), None);
    world.boot();
    assert_eq!(world.hub.take_standing(), Some(Standing::Ready));
}

#[test]
fn a_class_that_is_missing_beside_is_named_and_the_hub_serves() {
    let mut world = World::new();
    world.log_in_upstream();
    world.boot();
    world.settle("system,call,log,verbose,command,agent,user,config,dtmf,reporting,cdr,dialplan,originate,agi,cc,aoc,test,security", "");
    let standing = world.hub.take_standing();
    assert!(
        matches!(&standing, Some(Standing::Lacking(why)) if why.contains("no events of message:")),
        "{standing:?}"
    );
    assert!(world.hub.is_ready());
}

#[test]
fn a_wrong_secret_is_named() {
    let mut world = World::new();
    let account = Account {
        user: "hub".into(),
        secret: Secret::new("x".into()),
    };
    world.hub.upstream_connected(account, world.now);
    world.say("Asterisk Call Manager/11.0.0\r\n");
    let id = world.next_id("Challenge");
    world.say(&format!(
        "Response: Success\r\nActionID: {id}\r\nChallenge: 5\r\n\r\n"
    ));
    let id = world.next_id("Login");
    world.say(&format!(
        "Response: Error\r\nActionID: {id}\r\nMessage: Authentication failed\r\n\r\n"
    ));
    let fault = world.hub.upstream_fault().unwrap();
    assert!(fault.contains("refused the login of hub"), "{fault}");
}

#[test]
fn a_wrong_login_is_told_with_its_address() {
    let mut world = World::ready();
    let address = "192.0.2.7".parse().ok();
    let client = world.hub.open(address, "42".into(), world.now).unwrap();
    world.send(client, "Action: Login\r\nUsername: desk\r\nSecret: x");
    let strangers = world.hub.take_strangers();
    assert_eq!(
        (strangers[0].address, strangers[0].name.as_str()),
        (address, "desk")
    );
    world.login("desk");
    assert_eq!(world.hub.take_strangers(), []);
}
