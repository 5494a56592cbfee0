//! How the hub reports that it is not ready, and failed logins.

use super::*;

/// Answers the hub's query for its own permissions.
fn answer_permissions(world: &mut World, answer: &str) {
    let sent = world.sent_to_asterisk();
    assert!(sent.contains("Command: manager show user hub"), "{sent}");
    let id = id_in(&sent);
    world.asterisk_sends(&answer.replace("{id}", &id));
}

#[test]
fn a_user_that_cannot_receive_fully_booted_is_reported() {
    for (answer, problem) in [
        (
            "Response: Success\r\nActionID: {id}\r\nOutput:          read perm: call,reporting\r\n\r\n",
            "receives no events of system, log,",
        ),
        (
            "Response: Error\r\nActionID: {id}\r\nMessage: Permission denied\r\n\r\n",
            "write = all",
        ),
    ] {
        let mut world = World::new();
        world.log_in_upstream();
        world.advance(Duration::from_secs(2));
        answer_permissions(&mut world, answer);
        let fault = world.hub.upstream_fault().unwrap();
        assert!(
            fault.contains("the user hub of manager.conf") && fault.contains(problem),
            "{fault}"
        );
    }
}

#[test]
fn a_booting_asterisk_is_not_a_permission_problem() {
    let mut world = World::new();
    world.log_in_upstream();
    assert_eq!(world.sent_to_asterisk(), "");
    world.advance(Duration::from_secs(2));
    answer_permissions(
        &mut world,
        "Response: Success\r\nActionID: {id}\r\nOutput:          read perm: system,call,all\r\n\r\n",
    );
    let readiness = world.hub.take_readiness();
    assert!(matches!(readiness, Some(Readiness::Unready(why)) if why.contains("booting")));
    assert_eq!(world.hub.upstream_fault(), None);
    world.boot();
    assert_eq!(world.hub.take_readiness(), Some(Readiness::Ready));
}

#[test]
fn a_missing_optional_class_is_reported_and_the_hub_serves() {
    let mut world = World::new();
    world.log_in_upstream();
    world.boot();
    world.answer_startup_queries("system,call,log,verbose,command,agent,user,config,dtmf,reporting,cdr,dialplan,originate,agi,cc,aoc,test,security", "");
    let readiness = world.hub.take_readiness();
    assert!(
        matches!(&readiness, Some(Readiness::Degraded(why)) if why.contains("no events of message:")),
        "{readiness:?}"
    );
    assert!(world.hub.is_ready());
}

#[test]
fn a_wrong_secret_is_reported() {
    let mut world = World::new();
    let account = Account {
        user: "hub".into(),
        secret: Secret::new("x".into()),
    };
    world.hub.upstream_connected(account, world.now);
    world.asterisk_sends("Asterisk Call Manager/11.0.0\r\n");
    let id = world.next_id("Challenge");
    world.asterisk_sends(&format!(
        "Response: Success\r\nActionID: {id}\r\nChallenge: 5\r\n\r\n"
    ));
    let id = world.next_id("Login");
    world.asterisk_sends(&format!(
        "Response: Error\r\nActionID: {id}\r\nMessage: Authentication failed\r\n\r\n"
    ));
    let fault = world.hub.upstream_fault().unwrap();
    assert!(fault.contains("refused the login of hub"), "{fault}");
}

#[test]
fn a_failed_login_is_reported_with_its_address() {
    let mut world = World::ready();
    let address = "192.0.2.7".parse().ok();
    let client = world.hub.open(address, "42".into(), world.now).unwrap();
    world.send(client, "Action: Login\r\nUsername: desk\r\nSecret: x");
    let failed_logins = world.hub.take_failed_logins();
    assert_eq!(
        (failed_logins[0].address, failed_logins[0].name.as_str()),
        (address, "desk")
    );
    world.login("desk");
    assert_eq!(world.hub.take_failed_logins(), []);
}
