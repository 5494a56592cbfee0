//! What modules read from AstDB only when they load takes effect in a running standby too.

use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, BareSettings, ONE_VOICEMAIL, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::progress::output_of;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// The hint makes Asterisk cache the device's state.
const DIALPLAN: &str = "\
[default]
exten => lamp,hint,Stasis:lamp
exten => join,1,Set(DIALGROUP(sales,add)=PJSIP/100)
exten => leave,1,Set(DIALGROUP(sales,del)=PJSIP/100)
";
const ARI: &str = "[general]\nenabled=yes\n[app]\ntype=user\npassword=made-up\n";

#[track_caller]
fn wait_everywhere(hosts: &BareHosts, function: &str, value: &str) {
    for index in 0..hosts.count() {
        wait_until(
            &format!("{function} = {value} on host {index}"),
            WAIT_TIMEOUT,
            || {
                let printed =
                    hosts.console(index, &format!("dialplan eval function {function}"))?;
                let mut results = printed
                    .lines()
                    .filter_map(|line| line.strip_prefix("Result:"));
                Ok(results.any(|result| result.trim() == value))
            },
        )
        .unwrap();
    }
}

#[test]
fn dial_groups_and_device_states_of_ari_take_effect_on_standbys() {
    let file = |name: &str, text: &str| (name.to_owned(), text.to_owned());
    let hosts = BareHosts::start_with(BareSettings {
        files: vec![
            file("extensions.conf", DIALPLAN),
            file("ari.conf", ARI),
            file("modules.conf", ONE_VOICEMAIL),
        ],
        ..BareSettings::plain("runtime", 3)
    });
    let hosts = hosts.unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    for (extension, members, state) in [("join", "PJSIP/100", "INUSE"), ("leave", "", "NOT_INUSE")]
    {
        let call = format!("channel originate Local/{extension}@default application Hangup");
        hosts.console(active, &call).unwrap();
        let url =
            format!("http://127.0.0.1:15088/ari/deviceStates/Stasis:lamp?deviceState={state}");
        let mut curl = hosts.host(active).command("curl");
        output_of(curl.args(["-sSf", "-u", "app:made-up", "-X", "PUT", &url])).unwrap();
        wait_everywhere(&hosts, "DIALGROUP(sales)", members);
        wait_everywhere(&hosts, "EXTENSION_STATE(lamp@default)", state);
    }
}

mod extended {
    use super::*;

    #[test]
    fn queue_members_after_a_comma_survive_a_start_of_asterisk() {
        let queues = "[general]\npersistentmembers=yes\n[sales]\nstrategy=ringall\n";
        let hosts = BareHosts::start_with(BareSettings {
            files: vec![("queues.conf".into(), queues.into())],
            ..BareSettings::plain("comma", 3)
        });
        let hosts = hosts.unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        for member in ["Local/1@default", "Local/2@default", "Local/3@default"] {
            for command in [
                format!("queue add member {member} to sales"),
                format!("queue pause member {member} queue sales reason lunch,late"),
            ] {
                hosts.console(active, &command).unwrap();
            }
        }
        wait_everywhere(&hosts, "QUEUE_MEMBER(sales,count)", "3");
        hosts.kill_asterisk(active).unwrap();
        wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        wait_everywhere(&hosts, "QUEUE_MEMBER(sales,count)", "3");
    }
}
