//! What the sidecar needs of Asterisk is supplied where the user's files leave it out, or else named in the report.

use std::time::Duration;

use pbx_asterisk_config::requirements::{Interface, Provider, REQUIREMENTS};
use pbx_tests::bare_hosts::{BareHosts, ONE_VOICEMAIL, PBX, settings, vip_settings};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;

const TIMEOUT: Duration = Duration::from_mins(1);
const FEW_MODULES: &str = "[modules]\nautoload = no\nload = codec_ulaw.so\nload = pbx_config.so\nload = res_pjsip_sdp_rtp.so\n\
                           load = res_pjsip_endpoint_identifier_anonymous.so\nload = res_pjsip_endpoint_identifier_user.so\n";

/// Also compares the table of requirements with a real Asterisk.
#[test]
fn a_module_that_is_left_out_is_named_with_its_feature_if_that_is_in_use() {
    let mut settings = settings("lacking");
    let left_out = ["func_channel", "func_frame_drop"];
    let modules = left_out
        .map(|name| format!("noload = {name}.so\n"))
        .concat();
    let modules = format!("{ONE_VOICEMAIL}{modules}");
    settings.files.push(("modules.conf".into(), modules));
    let hosts = BareHosts::start_with(settings).unwrap();
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    let report = hosts.report(active).unwrap();
    let [missing] = &report.asterisk.missing[..] else {
        panic!("{:?}", report.asterisk);
    };
    assert!(missing.starts_with("without func_channel.so, calls are not tracked"));
    assert_eq!(report.problem.unwrap().reason, "AsteriskIncomplete");

    let ask = |command| hosts.console(active, command).unwrap();
    let [running, actions, commands, functions, applications] = [
        "module show",
        "manager show commands",
        "core show help",
        "core show functions",
        "core show applications",
    ]
    .map(ask);
    for (_, provider, interfaces) in REQUIREMENTS {
        let is_provided = match provider {
            Provider::Core => true,
            Provider::Module(name) => !left_out.contains(name),
            Provider::Optional(name) => running
                .lines()
                .any(|it| it.starts_with(&format!("{name}.so ")) && !it.contains("Not Running")),
        };
        for interface in *interfaces {
            let (list, names) = match interface {
                Interface::Action(names) => (&actions, names),
                Interface::Command(names) => (&commands, names),
                Interface::Function(names) => (&functions, names),
                Interface::Application(names) => (&applications, names),
                Interface::Event(..) | Interface::Route(_) => continue,
            };
            for name in *names {
                let mut rests = list
                    .lines()
                    .filter_map(|line| line.trim().strip_prefix(name));
                let is_listed = rests.any(|rest| rest.starts_with([' ', ':']));
                assert_eq!(is_listed, is_provided, "{name} of {provider:?}");
            }
        }
    }
}

mod extended {
    use super::*;

    #[test]
    fn a_caller_in_an_application_is_recovered_with_few_modules_and_disabled_events() {
        let mut settings = vip_settings("supplied");
        settings.calls.recover = true;
        let manager = "[general]\ndisabledevents = Newexten,VarSet,Newstate\n";
        for (name, text) in [("modules.conf", FEW_MODULES), ("manager.conf", manager)] {
            settings.files.push((name.into(), text.into()));
        }
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        assert_eq!(hosts.report(active).unwrap().asterisk.missing, [""; 0]);
        let shown = hosts.console(active, "manager show settings").unwrap();
        assert!(shown.contains(" Newstate"), "{shown}");

        let caller = hosts.host(hosts.count());
        let mut call = Call::begin_with_audio(&caller.path(), caller.address, PBX, "100").unwrap();
        let journal = hosts.folder(active).join("record/calls-1.jsonl");
        wait_until("the caller's application to be known", TIMEOUT, || {
            let text = std::fs::read_to_string(&journal).unwrap_or_default();
            Ok(text.contains("\"Wait\""))
        })
        .unwrap();
        hosts.wait_healthy(TIMEOUT).unwrap();
        hosts.kill_asterisk(active).unwrap();
        call.wait_reinvite(TIMEOUT).unwrap();
        hosts.wait_recovered(active, 1).unwrap();
    }
}
