//! Calls that an ARI program controls, and bots that the dialplan connects.

use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::thread::sleep;
use std::time::Duration;

use pbx_crds::calls::{CallOutcomes, CallsSpec};
use pbx_tests::ari::{self, Client, KEY, Program, answer_with_tone, generated, subject};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, VIP, phone_section, wait_for_other};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::run_in;
use pbx_tests::phone::Phone;

use super::fixture::{TIMEOUT, long_deadtime};

const SHORT_TIMEOUT: Duration = Duration::from_secs(10);
/// A party who has had no audio for this long hears nobody.
const SILENCE: Duration = Duration::from_millis(600);
const BOT_PORT: u16 = 9092;
const DIALPLAN: &str = "[default]
exten => 600,1,Stasis(desk,caller)
 same => n,Set(GLOBAL(AFTER)=${STASISSTATUS})
 same => n,Answer()
 same => n,Echo()
exten => 604,1,Stasis(desk,caller)
 same => n,Dial(PJSIP/100)
exten => 601,1,Stasis(kiosk)
exten => 602,1,Answer()
 same => n,AudioSocket(00000000-0000-4000-8000-000000000001,${BOT})
exten => 603,1,Dial(AudioSocket/${BOT}/00000000-0000-4000-8000-000000000002/c(slin))
[reception]
exten => s,1,Set(GLOBAL(FALLBACK)=${PBXHA_APPLICATION})
 same => n,Echo()
";

struct AriPbx {
    phone: Phone,
    hosts: BareHosts,
}

impl AriPbx {
    /// `calls` is in YAML.
    fn start(name: &str, calls: &str) -> Self {
        let calls: CallsSpec =
            serde_yaml::from_str(&format!("{{recover: true, {calls}}}")).unwrap();
        let files = [
            ("extensions.conf", [DIALPLAN, generated::DIALPLAN].concat()),
            ("phones.conf", phone_section("100", "")),
            ("ari.conf", ari::CONFIGURATION.into()),
            (
                "musiconhold.conf",
                "[default]\nmode=playlist\nentry=/usr/share/asterisk/sounds/en/beep\n".into(),
            ),
        ];
        let hosts = BareHosts::start_with(BareSettings {
            calls,
            failover: long_deadtime(),
            clients: 2,
            has_vip: true,
            has_ari: true,
            has_ami_hub: false,
            files: files.map(|(name, text)| (name.into(), text)).into(),
            ..BareSettings::plain(name, 3)
        })
        .unwrap();
        hosts.wait_healthy(TIMEOUT).unwrap();
        let phone = hosts.phone().unwrap();
        phone.register(PBX, 3600).unwrap();
        Self { phone, hosts }
    }

    fn client_as(&self, key: &'static str) -> Client {
        Client::new(&self.hosts.host(self.hosts.count() + 1).path(), VIP, key)
    }

    fn program(&self, application: &str) -> Program {
        let answer: ari::Handler = |client, event| {
            if event["type"] == "StasisStart" && event["args"][0] == "caller" {
                // A door that restarts takes no request.
                drop(client.send(&format!("POST channels/{}/answer", subject(event))));
            }
        };
        Program::start(self.client_as(KEY), application, answer).unwrap()
    }

    fn call(&self, extension: &str) -> Call {
        let caller = self.hosts.host(self.hosts.count() + 1);
        Call::begin_with_audio(&caller.path(), caller.address, PBX, extension).unwrap()
    }

    /// A caller whom the program has bridged with the phone, and the ID of the caller's channel. Its keys do not reach the phone, which would take them for audio.
    fn conversation(&self, program: &Program) -> (Call, String) {
        self.conversation_in(program, "mixing")
    }

    fn conversation_in(&self, program: &Program, bridge_type: &str) -> (Call, String) {
        let call = self.call("600");
        let id = subject(&program.wait("StasisStart", "", 1).unwrap()).to_owned();
        let create = format!("POST bridges/room?type={bridge_type}");
        program.client.ask(&create).unwrap();
        program
            .client
            .ask("POST channels/callee?endpoint=PJSIP/100&app=desk")
            .unwrap();
        program.wait("StasisStart", "callee", 1).unwrap();
        program
            .client
            .ask(&format!(
                "POST bridges/room/addChannel?channel={id},callee&absorbDTMF=true"
            ))
            .unwrap();
        wait_audio(|| self.phone.take_audio_gap());
        (call, id)
    }

    /// Kills the active's Asterisk at once; returns the successor when `call` is back.
    fn fail_over(&self, active: usize, call: &mut Call) -> usize {
        self.hosts.kill_asterisk(active).unwrap();
        call.wait_reinvite(SHORT_TIMEOUT).unwrap();
        self.hosts.wait_recovered(active, 1).unwrap()
    }

    fn replicated(&self) -> usize {
        self.hosts.wait_calls_replicated(TIMEOUT).unwrap()
    }

    /// Returns once the phone has had no audio for a while.
    fn wait_silence(&self) {
        wait_until("silence", SHORT_TIMEOUT, || {
            self.phone.take_audio_gap();
            sleep(SILENCE / 2);
            let gap = self.phone.take_audio_gap();
            Ok(gap.is_none_or(|it| it >= SILENCE / 2))
        })
        .unwrap();
    }

    /// Whether the phone has had no audio since `wait_silence`, which was `since` ago.
    fn assert_silent(&self, since: std::time::Instant) {
        sleep(SILENCE);
        let (waited, gap) = (since.elapsed(), self.phone.take_audio_gap());
        assert!(
            gap.is_none_or(|it| it >= waited),
            "a muted caller was heard: no gap was longer than {gap:?} in {waited:?}"
        );
    }

    fn wait_global(&self, text: &str) {
        wait_until(text, SHORT_TIMEOUT, || {
            let active = self.hosts.wait_healthy(TIMEOUT)?;
            Ok(self
                .hosts
                .console(active, "dialplan show globals")?
                .contains(text))
        })
        .unwrap();
    }

    fn wait_outcomes(&self, active: usize, is_right: impl Fn(&CallOutcomes) -> bool) {
        let outcomes = || {
            self.hosts
                .report(active)
                .unwrap()
                .ledger
                .history()
                .remove(0)
                .call_outcomes
        };
        let waited = wait_until("the outcomes", SHORT_TIMEOUT, || {
            Ok(outcomes().as_ref().is_some_and(&is_right))
        });
        assert!(waited.is_ok(), "{:?}", outcomes());
    }

    fn bot_address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.hosts.host(self.hosts.count() + 1).address, BOT_PORT)
    }

    fn beside_program<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        run_in(&self.hosts.host(self.hosts.count() + 1).path(), work).unwrap()
    }
}

fn wait_audio(take_gap: impl Fn() -> Option<Duration>) {
    wait_until("audio", SHORT_TIMEOUT, || {
        take_gap();
        sleep(SILENCE / 2);
        Ok(take_gap().is_some_and(|it| it < SILENCE / 3))
    })
    .unwrap();
}

/// The next connection to an `AudioSocket` bot, and the last byte of its UUID.
fn accept_bot(bot: &TcpListener) -> (TcpStream, u8) {
    bot.set_nonblocking(true).unwrap();
    let mut accepted = None;
    wait_until("a connection to the bot", SHORT_TIMEOUT, || {
        accepted = bot.accept().ok();
        Ok(accepted.is_some())
    })
    .unwrap();
    let (mut socket, mut uuid) = (accepted.unwrap().0, [0; 19]);
    socket.read_exact(&mut uuid).unwrap();
    (socket, uuid[18])
}

fn press_key(call: &Call, program: &Program, id: &str, count: usize) {
    // The caller is in its bridge once a request for it is answered.
    program.client.ask(&format!("GET channels/{id}")).unwrap();
    call.send_dtmf('5').unwrap();
    program.wait("ChannelDtmfReceived", id, count).unwrap();
}

#[test]
fn a_program_keeps_its_conversation_and_a_mute_through_two_failovers() {
    let office = AriPbx::start("ari", "applications: [desk]");
    let program = office.program("desk");
    let (mut call, id) = office.conversation(&program);
    let mut active = office.replicated();
    // Its response is all that the kill waits for.
    program
        .client
        .ask(&format!("POST channels/{id}/mute?direction=in"))
        .unwrap();
    office.wait_silence();
    let muted_at = std::time::Instant::now();
    for turn in 1..=2 {
        active = office.fail_over(active, &mut call);
        program.wait_connections(turn + 1).unwrap();
        wait_audio(|| call.take_audio_gap());
        press_key(&call, &program, &id, turn);
        sleep(SILENCE);
    }
    office.assert_silent(muted_at);
    program
        .client
        .ask(&format!("DELETE channels/{id}/mute?direction=in"))
        .unwrap();
    wait_audio(|| office.phone.take_audio_gap());
    program.client.ask("DELETE channels/callee").unwrap();
    program.wait("ChannelDestroyed", "callee", 1).unwrap();
    program
        .client
        .ask(&format!("POST channels/{id}/continue"))
        .unwrap();
    let end = program.wait("StasisEnd", &id, 1).unwrap();
    office.wait_global("AFTER=SUCCESS");
    let start = program.wait("StasisStart", &id, 1).unwrap();
    for member in ["/asterisk_id", "/channel/name", "/channel/creationtime"] {
        assert_eq!(start.pointer(member), end.pointer(member), "{member}");
    }
    for kind in ["StasisStart", "StasisEnd", "ChannelEnteredBridge"] {
        assert_eq!(program.events_on(kind, "").len(), 2, "{kind}");
    }
}

mod extended {
    use pbx_ari_state::operations::{OPERATIONS, Treatment};
    use pbx_crds::switchover::SwitchoverState;
    use pbx_tests::bare_hosts::{vip_settings, wait_state};
    use pbx_tests::call::Caller;
    use pbx_tests::call_flows::seeds;
    use rustix::process::Signal;

    use super::*;

    mod door;
    mod media;

    #[test]
    fn generated_programs_see_the_same_after_a_kill() {
        let names = generated::applications().join(",");
        let office = AriPbx::start("ariGen", &format!("applications: [{names}]"));
        let fail_over = || {
            let active = office.hosts.wait_calls_replicated(TIMEOUT)?;
            office.hosts.kill_asterisk(active)?;
            wait_for_other(&office.hosts, active, SHORT_TIMEOUT).map(drop)
        };
        let wait_idle = || {
            let active = office.hosts.wait_healthy(2 * TIMEOUT)?;
            office.hosts.console(active, "channel request hangup all")?;
            office.hosts.wait_metrics(&["pbxha_call_legs 0"], TIMEOUT)
        };
        let (client, bot) = (office.client_as(KEY), office.bot_address().to_string());
        generated::compare(
            &client,
            &bot,
            &seeds(0..40).unwrap(),
            (&fail_over, &wait_idle),
        )
        .unwrap();
    }

    /// The program has followed the role, and cannot end its bot's channel.
    #[test]
    fn a_drain_ends_with_the_caller_although_the_channel_of_its_bot_is_left() {
        let files = [
            ("extensions.conf", DIALPLAN),
            ("ari.conf", ari::CONFIGURATION),
        ];
        let hosts = &BareHosts::start_with(BareSettings {
            has_ari: true,
            files: files.map(|(name, text)| (name.into(), text.into())).into(),
            ..vip_settings("ariDrain")
        })
        .unwrap();
        let (active, desk) = (
            hosts.wait_healthy(TIMEOUT).unwrap(),
            hosts.host(hosts.count()),
        );
        let client = Client::new(&desk.path(), VIP, KEY);
        let _program = Program::start(client, "kiosk", ari::bot::answer_with_bot).unwrap();
        let caller = Caller {
            follows_contact: true,
            ..Caller::default()
        };
        let call =
            Call::begin_with_audio_as(caller, &desk.path(), desk.address, PBX, "601").unwrap();
        wait_audio(|| call.take_audio_gap());
        hosts.request_switchover(active, "any Drain").unwrap();
        wait_for_other(hosts, active, SHORT_TIMEOUT).unwrap();
        wait_state(hosts, active, SwitchoverState::Draining).unwrap();
        call.hang_up().unwrap();
        wait_state(hosts, active, SwitchoverState::Done).unwrap();
    }

    #[test]
    fn a_party_muted_by_an_unlisted_application_stays_muted_and_drain_warns() {
        let office = AriPbx::start("ariMute", "");
        let program = office.program("desk");
        // Asterisk's native bridge forwards RTP in spite of addChannel's mute.
        let (mut call, id) = office.conversation_in(&program, "mixing,proxy_media");
        let active = office.replicated();
        let forecast = office
            .hosts
            .http_get(active, "/v1/switchover?strategy=Drain")
            .unwrap();
        assert!(forecast.contains(r#""lostToPrograms": 1"#), "{forecast}");
        program
            .client
            .ask(&format!(
                "POST bridges/room/addChannel?channel={id}&mute=true"
            ))
            .unwrap();
        office.wait_silence();
        let muted_at = std::time::Instant::now();
        let successor = office.fail_over(active, &mut call);
        wait_audio(|| call.take_audio_gap());
        sleep(SILENCE);
        office.fail_over(successor, &mut call);
        wait_audio(|| call.take_audio_gap());
        office.assert_silent(muted_at);
    }

    #[test]
    fn a_restarted_sidecar_still_knows_a_recovered_call_by_its_old_id() {
        let office = AriPbx::start("ariSide", "applications: [desk]");
        let program = office.program("desk");
        let (mut call, id) = office.conversation(&program);
        office.fail_over(office.replicated(), &mut call);
        program.wait_connections(2).unwrap();
        let active = office.replicated();
        office
            .hosts
            .sidecar(active)
            .unwrap()
            .signal(Signal::KILL)
            .unwrap();
        program.wait_connections(3).unwrap();
        assert_eq!(office.replicated(), active);
        press_key(&call, &program, &id, 1);
        office.fail_over(active, &mut call);
        program.wait_connections(4).unwrap();
        press_key(&call, &program, &id, 2);
        call.hang_up().unwrap();
        program.wait("StasisEnd", &id, 1).unwrap();
        assert_eq!(program.events_on("StasisStart", "").len(), 2);
    }

    #[test]
    fn a_restart_of_the_sidecar_turns_no_caller_away() {
        const CALLERS: u32 = 40;
        let office = AriPbx::start("ariFlow", "applications: [desk]");
        let program = office.program("desk");
        let sidecar = office.hosts.sidecar(office.replicated()).unwrap();
        let _calls = std::thread::scope(|scope| {
            let callers = (0..CALLERS).map(|number| {
                sleep(Duration::from_millis(40));
                if number == 10 {
                    // Events that the sidecar has read and not passed on end with it.
                    program.wait("StasisStart", "", 10).unwrap();
                    sidecar.signal(Signal::KILL).unwrap();
                }
                scope.spawn(|| office.call("600"))
            });
            let callers: Vec<_> = callers.collect();
            program.wait("StasisStart", "", CALLERS as usize).unwrap();
            // The program's answer may have met the restart.
            for start in program.events_on("StasisStart", "") {
                let answer = format!("POST channels/{}/answer", subject(&start));
                program.client.ask(&answer).unwrap();
            }
            let calls = callers.into_iter().map(|it| it.join().unwrap());
            calls.collect::<Vec<_>>()
        });
    }

    #[test]
    fn a_call_is_lost_to_a_program_that_starts_anew_and_does_not_ask_for_it() {
        let office = AriPbx::start("ariAnew", "applications: [desk]");
        let program = office.program("desk");
        let mut calls = [office.call("600"), office.call("600")];
        let known = subject(&program.wait("StasisStart", "", 1).unwrap()).to_owned();
        let active = office.replicated();
        drop(program);
        office.hosts.kill_asterisk(active).unwrap();
        for call in &mut calls {
            call.wait_reinvite(SHORT_TIMEOUT).unwrap();
        }
        let successor = office.hosts.wait_recovered(active, 2).unwrap();
        let client = office.client_as(KEY);
        client.ask("GET api-docs/resources.json").unwrap();
        let _program = office.program("desk");
        client.ask(&format!("GET channels/{known}")).unwrap();
        office.wait_outcomes(successor, |it| it.unrestored == 1);
    }

    #[test]
    fn the_caller_of_a_program_that_stays_away_goes_to_the_fallback_context() {
        let calls = "applications: [desk], fallbackContext: reception, reconnectTimeout: 2s";
        let office = AriPbx::start("ariAway", calls);
        let program = office.program("desk");
        let mut call = office.call("600");
        let id = subject(&program.wait("StasisStart", "", 1).unwrap()).to_owned();
        for step in ["mute?direction=both", "play?media=tone:440"] {
            program
                .client
                .ask(&format!("POST channels/{id}/{step}"))
                .unwrap();
        }
        let active = office.replicated();
        drop(program);
        let successor = office.fail_over(active, &mut call);
        office.wait_global("FALLBACK=Stasis");
        wait_audio(|| call.take_audio_gap());
        office.wait_outcomes(successor, |it| it.without_program == 1);
        let _new_call = office.call("600");
        office.wait_global("AFTER=FAILED");
        office.program("desk").wait("StasisEnd", &id, 1).unwrap();
    }

    #[test]
    fn events_wait_for_a_late_program_although_a_new_call_fails_meanwhile() {
        let office = AriPbx::start("ariLate", "applications: [desk]");
        let program = office.program("desk");
        let (mut call, id) = office.conversation(&program);
        let active = office.replicated();
        drop(program);
        office.fail_over(active, &mut call);
        let _new_call = office.call("600");
        office.wait_global("AFTER=FAILED");
        call.send_dtmf('5').unwrap();
        sleep(SILENCE);
        let program = office.program("desk");
        program.wait("ChannelDtmfReceived", &id, 1).unwrap();
        let events = program.events();
        assert!(
            events
                .iter()
                .all(|it| !it["type"].as_str().unwrap().starts_with("Stasis")),
            "{events:?}"
        );
    }

    #[test]
    fn without_its_program_a_conversation_ends_with_the_first_hangup() {
        let office = AriPbx::start("ariBye", "applications: [desk], reconnectTimeout: 2s");
        let program = office.program("desk");
        let (mut call, _) = office.conversation(&program);
        let active = office.replicated();
        drop(program);
        let successor = office.fail_over(active, &mut call);
        office.wait_outcomes(successor, |it| it.without_program == 2);
        sleep(Duration::from_secs(2));
        wait_audio(|| office.phone.take_audio_gap());
        let before = office.phone.ended();
        call.hang_up().unwrap();
        wait_until("the partner's BYE", SHORT_TIMEOUT, || {
            Ok(office.phone.ended() > before)
        })
        .unwrap();
    }

    #[test]
    fn a_call_that_cannot_be_restored_talks_on_and_the_history_names_the_request() {
        let office = AriPbx::start("ariNot", "applications: [desk]");
        let program = office.program("desk");
        let (mut call, id) = office.conversation(&program);
        program
            .client
            .ask("POST bridges/room/videoSource/callee")
            .unwrap();
        let successor = office.fail_over(office.replicated(), &mut call);
        wait_audio(|| call.take_audio_gap());
        program.wait("StasisEnd", &id, 1).unwrap();
        program.wait("ChannelDestroyed", "callee", 1).unwrap();
        let request = "POST /bridges/{bridgeId}/videoSource/{channelId}";
        office.wait_outcomes(successor, |it| {
            it.unrestored == 1 && it.unrestored_requests == [request]
        });
    }

    #[test]
    fn a_bot_of_the_dialplan_is_connected_again_under_its_uuid() {
        let office = AriPbx::start("ariPlan", "reconnectBots: true");
        let address = office.bot_address();
        let bot = office.beside_program(|| TcpListener::bind(address).unwrap());
        for (extension, number) in [("602", 1), ("603", 2)] {
            let active = office.hosts.wait_healthy(TIMEOUT).unwrap();
            office
                .hosts
                .console(active, &format!("dialplan set global BOT {address}"))
                .unwrap();
            let (mut call, first) = (office.call(extension), accept_bot(&bot));
            office.fail_over(office.replicated(), &mut call);
            let second = accept_bot(&bot);
            assert_eq!([first.1, second.1], [number; 2]);
            call.hang_up().unwrap();
        }
    }

    #[test]
    fn the_door_gives_nobody_more_rights_than_ari_conf_and_a_standby_places_no_call() {
        let office = AriPbx::start("ariAuth", "applications: [desk]");
        let active = office.hosts.wait_healthy(TIMEOUT).unwrap();
        let stranger = office.client_as("desk:wrong");
        assert_eq!(stranger.send("GET channels").unwrap().0, 401);
        assert!(
            stranger
                .websocket("desk")
                .unwrap_err()
                .to_string()
                .contains("401")
        );
        for (key, status) in [("guest:sample", 403), (KEY, 200)] {
            let mut websocket = office.client_as(key).websocket("desk").unwrap();
            let request = r#"{"type": "RESTRequest", "request_id": "7", "method": "POST", "uri": "bridges?type=mixing"}"#;
            websocket.send(request.into()).unwrap();
            let response: serde_json::Value =
                serde_json::from_str(websocket.read().unwrap().to_text().unwrap()).unwrap();
            assert_eq!(
                (&response["request_id"], &response["status_code"]),
                (&"7".into(), &status.into())
            );
        }
        let description = office
            .client_as(KEY)
            .send_raw(
                "GET api-docs/resources.json",
                "X-Forwarded-Proto: https\r\n",
            )
            .unwrap();
        assert!(
            description.contains(r#""basePath":"https://"#),
            "{description}"
        );
        let standby = office.hosts.host((active + 1) % office.hosts.count());
        let at_loopback = Client::at(
            &standby.path(),
            SocketAddrV4::new(Ipv4Addr::LOCALHOST, 15088),
            KEY,
        );
        assert_eq!(at_loopback.send("GET channels").unwrap().0, 200);
        assert_eq!(
            at_loopback
                .send("POST channels?endpoint=PJSIP/100&app=desk")
                .unwrap()
                .0,
            403
        );
    }

    #[test]
    fn the_table_has_each_request_that_asterisk_describes_and_the_manual_each_that_is_not_restored()
    {
        let office = AriPbx::start("ariDocs", "");
        let client = office.client_as(KEY);
        let resources = client.ask("GET api-docs/resources.json").unwrap();
        let mut described = Vec::new();
        for resource in resources["apis"].as_array().unwrap() {
            let file = resource["path"]
                .as_str()
                .unwrap()
                .replace("{format}", "json");
            let description = client.ask(&format!("GET {}", &file[1..])).unwrap();
            for api in description["apis"].as_array().unwrap() {
                let operations = api["operations"].as_array().unwrap().iter();
                let methods = operations.map(|it| it["httpMethod"].as_str().unwrap());
                described.extend(
                    methods
                        .filter(|it| *it != "GET")
                        .map(|it| format!("{it} {}", api["path"].as_str().unwrap())),
                );
            }
        }
        assert!(described.len() > 60, "{described:?}");
        let manual = include_str!("../../../../../docs/ari.md");
        for (method, path, treatment) in OPERATIONS {
            let name = format!("{method} {path}");
            assert!(
                *treatment != Treatment::NotRestored || manual.contains(&name),
                "{name}"
            );
            described.retain(|it| *it != name);
        }
        assert_eq!(described, [""; 0]);
    }

    #[test]
    fn asyncari_keeps_its_caller_with_the_lines_of_the_manual() {
        let office = AriPbx::start("ariPy", "applications: [kiosk]");
        let manual = include_str!("../../../../../docs/ari.md");
        let script = manual
            .split("```python\n")
            .nth(1)
            .unwrap()
            .split("```")
            .next()
            .unwrap();
        let script = script.replace("pbx.example.com", &VIP.to_string());
        let (folder, python) = (
            tempfile::tempdir().unwrap(),
            pbx_tests::clients::asyncari().unwrap(),
        );
        let output = folder.path().join("output");
        let mut command = office
            .hosts
            .host(office.hosts.count() + 1)
            .command(&python.to_string_lossy());
        command
            .args(["-u", "-c", &script])
            .env("ARI_PASSWORD", "sample")
            .env("NO_PROXY", "*");
        let mut child = command
            .stdout(std::fs::File::create(&output).unwrap())
            .spawn()
            .unwrap();
        let wait_printed = |text: &str| {
            wait_until(text, TIMEOUT / 2, || {
                Ok(std::fs::read_to_string(&output)?.contains(text))
            })
        };
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let client = office.client_as(KEY);
            wait_until("the application", TIMEOUT, || {
                Ok(client.send("GET applications/kiosk")?.0 == 200)
            })
            .unwrap();
            let mut call = office.call("601");
            office.fail_over(office.replicated(), &mut call);
            client.ask("GET channels").unwrap();
            call.send_dtmf('7').unwrap();
            wait_printed("pressed 7").unwrap();
        }));
        child.kill().unwrap();
        child.wait().unwrap();
        outcome.unwrap();
    }

    #[test]
    fn a_channel_that_was_originated_into_an_unlisted_application_gets_the_fallback_context() {
        let office = AriPbx::start("ariOrig", "fallbackContext: reception");
        let program = Program::start(office.client_as(KEY), "desk", answer_with_tone).unwrap();
        program
            .client
            .ask("POST channels/survey?endpoint=PJSIP/100&app=desk")
            .unwrap();
        program.wait("StasisStart", "survey", 1).unwrap();
        let active = office.replicated();
        office.hosts.kill_asterisk(active).unwrap();
        office.hosts.wait_recovered(active, 1).unwrap();
        office.wait_global("FALLBACK=Stasis");
        let successor = office.hosts.wait_healthy(TIMEOUT).unwrap();
        office.wait_outcomes(successor, |it| {
            it.unrestored == 1 && it.unrestored_requests[0].contains("calls.applications")
        });
    }
}
