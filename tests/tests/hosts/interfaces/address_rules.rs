//! The address rules of ari.conf and http.conf at the doors. The control is a plain Asterisk with the same files.

use std::net::TcpStream;
use std::time::Duration;

use pbx_tests::ari::{self, Client};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, VIP, phone_section};
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;
use pbx_tests::netns::Host;
use pbx_tests::plain_asterisk::PlainAsterisk;
use serde_json::{Value, json};
use tungstenite::{Message, WebSocket};

const TIMEOUT: Duration = Duration::from_mins(1);
/// Asterisk's own port beside a door.
const LOCAL: &str = "http://127.0.0.1:15088";
/// The clients are 198.18.65.4, .5 and .6.
const ACL: &str =
    "[closed](!)\ndeny=0.0.0.0/0.0.0.0\n[building](closed)\npermit=198.18.65.4/30,!198.18.65.6\n";
const USERS: &str = "[general]\nenabled=yes\nallowed_origins=*\n[user](!)\ntype=user\npassword=sample\n[office](!,user)\n#include office.conf\n\
    [desk](office)\n[guest](office)\nread_only=yes\n[anyone](user)\n[script](user)\ndeny=0.0.0.0/0\npermit=127.0.0.1\n[staff](user)\nacl=building\n";
const OFFICE: &str = "deny=0.0.0.0/0\npermit=198.18.65.4\n";
/// It shuts out the sidecar's address. The control would ignore an `acl` here: Asterisk starts its HTTP server before it reads acl.conf.
const ONLY_BUILDING: &str = "[/ari]\ntype=restriction\ndeny=0.0.0.0/0\npermit=198.18.65.4/31\n[/ari/bridges]\ntype=restriction\ndeny=198.18.65.5\n";
/// Arguments of curl, of which the last is the path.
const REQUESTS: [&str; 14] = [
    "-u desk:sample /ari/asterisk/ping",
    "-u desk:wrong /ari/asterisk/ping",
    "/ari/asterisk/ping",
    "/ari/asterisk/ping?api_key=desk:sample&api_key=anyone:sample",
    "-u anyone:sample /ari/asterisk/ping?api_key=desk:sample",
    "-d api_key=desk:sample&variable=A /ari/asterisk/variable?api_key=anyone:sample",
    "-u guest:sample /ari/channels",
    "-u guest:sample -d variable=A /ari/asterisk/variable",
    "-u script:sample /ari/asterisk/ping",
    "-u nobody:sample /ari/asterisk/ping",
    "-u anyone:sample /ari/bridges",
    "-u anyone:sample /ari/nothing",
    "-u anyone:sample /ari/api-docs/resources.json",
    "-u staff:sample /ari/channels",
];

fn files(restrictions: &str) -> Vec<(String, String)> {
    let http = format!("[general]\nenabled=yes\nbindaddr=0.0.0.0\n{restrictions}");
    let files = [
        ("acl.conf", ACL),
        ("ari.conf", USERS),
        ("office.conf", OFFICE),
        ("http.conf", &http),
        ("phones.conf", &phone_section("100", "")),
    ];
    files.map(|(name, text)| (name.into(), text.into())).into()
}

fn settings(name: &str, restrictions: &str) -> BareSettings {
    BareSettings {
        clients: 3,
        has_vip: true,
        has_ari: true,
        has_ami_hub: false,
        files: files(restrictions),
        ..BareSettings::plain(name, 3)
    }
}

/// One of the office, one of the building, and one outside.
fn clients(hosts: &BareHosts) -> [&Host; 3] {
    [0, 1, 2].map(|index| hosts.host(hosts.count() + index))
}

/// The status, or `000`, and the body.
fn fetch(client: &Host, server: &str, request: &str) -> (String, String) {
    let (options, path) = request.rsplit_once(' ').unwrap_or(("", request));
    let mut curl = client.command("curl");
    curl.args(["-sgk", "--max-time", "10", "-w", "\n%{http_code}"]);
    curl.args(options.split_whitespace());
    let output = curl.arg(format!("{server}{path}")).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let (body, status) = text.rsplit_once('\n').unwrap();
    (status.into(), body.into())
}

/// The status, and whose refusal it is.
fn answer(client: &Host, server: &str, request: &str) -> String {
    let (status, body) = fetch(client, server, request);
    let refusals = [
        "<p>Access denied by ACL</p>",
        r#"{"message":"Access denied by ACL"}"#,
        "Write access denied",
    ];
    let refusal = refusals.into_iter().find(|it| body.contains(it));
    format!("{status}{}", refusal.unwrap_or_default())
}

fn door() -> String {
    format!("http://{VIP}:{}", ari::PORT)
}

/// A plain Asterisk, on the machine of the last client.
struct Control<'a> {
    host: &'a Host,
    _asterisk: PlainAsterisk,
}

impl<'a> Control<'a> {
    fn start(hosts: &'a BareHosts, restrictions: &str) -> Self {
        let files = files(restrictions).into_iter();
        let files = files.map(|(name, text)| (format!("etc/asterisk/{name}"), text.into_bytes()));
        let (host, folder) = (clients(hosts)[2], hosts.folder(0).with_file_name("control"));
        Self {
            host,
            _asterisk: PlainAsterisk::start(host, &folder, &files.collect::<Vec<_>>()).unwrap(),
        }
    }

    /// Other machines get the same at the door, and the active's own processes at Asterisk's port.
    fn compare(&self, hosts: &BareHosts, active: usize) {
        let plain = format!("http://{}:8088", self.host.address);
        wait_until("the control", TIMEOUT, || {
            Ok(answer(clients(hosts)[0], &plain, REQUESTS[0]) == "200")
        })
        .unwrap();
        for request in REQUESTS {
            for client in clients(hosts) {
                let (found, from) = (answer(client, &door(), request), client.address);
                assert_eq!(
                    found,
                    answer(client, &plain, request),
                    "{request} from {from}"
                );
            }
            for from in ["127.0.0.1", "127.0.0.2"] {
                let request = format!("--interface {from} {request}");
                let expected = answer(self.host, "http://127.0.0.1:8088", &request);
                assert_eq!(
                    answer(hosts.host(active), LOCAL, &request),
                    expected,
                    "{request}"
                );
            }
        }
    }
}

/// The `RESTResponse` to a request on the websocket.
fn ask(websocket: &mut WebSocket<TcpStream>, method: &str, uri: &str) -> Value {
    let request = json!({"type": "RESTRequest", "request_id": "1", "method": method, "uri": uri});
    websocket.send(Message::text(request.to_string())).unwrap();
    loop {
        let text = websocket.read().unwrap().into_text().unwrap();
        let message = serde_json::from_str(&text).unwrap_or(Value::Null);
        if message["type"] == "RESTResponse" {
            return message;
        }
    }
}

/// Only the office's users open one, and each keeps its own rights on it.
fn assert_websockets_follow_the_rules(hosts: &BareHosts, application: &str) {
    let [office, building, _] = clients(hosts);
    let open = |host: &Host, key| Client::new(&host.path(), VIP, key).websocket(application);
    for (key, status) in [("guest:sample", 403), ("desk:sample", 204)] {
        let refused = open(building, key).unwrap_err().to_string();
        assert!(refused.contains("403"), "{refused}");
        let mut websocket = open(office, key).unwrap();
        let written = ask(&mut websocket, "POST", "asterisk/variable?variable=A");
        assert_eq!(written["status_code"], status, "{written}");
        let described = ask(&mut websocket, "GET", "api-docs/resources.json");
        assert_eq!(described["status_code"], 200);
        assert!(!described.to_string().contains("~pbx-ha"), "{described}");
    }
}

fn assert_registration_is_replicated(hosts: &BareHosts, active: usize) {
    let phone = hosts.phone().unwrap();
    phone.register(PBX, 3600).unwrap();
    let standby = (active + 1) % hosts.count();
    wait_until("the standby's registration", TIMEOUT, || {
        Ok(hosts
            .console(standby, "pjsip show contacts")?
            .contains("100/sip:"))
    })
    .unwrap();
}

fn problem(hosts: &BareHosts, index: usize) -> String {
    let problem = hosts.report(index).unwrap().problem;
    problem.map_or_else(String::new, |it| format!("{}: {}", it.reason, it.message))
}

#[test]
fn clients_and_local_processes_get_what_a_plain_asterisk_answers() {
    let hosts = BareHosts::start_with(settings("acl", ONLY_BUILDING)).unwrap();
    let control = Control::start(&hosts, ONLY_BUILDING);
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    control.compare(&hosts, active);
    assert_websockets_follow_the_rules(&hosts, "other");
    assert_registration_is_replicated(&hosts, active);
    let (_, described) = fetch(clients(&hosts)[0], &door(), REQUESTS[12]);
    let described: Value = serde_json::from_str(&described).unwrap();
    assert_eq!(described["basePath"], format!("{}/ari", door()));
    let from_page = format!("-i -HOrigin:http://crm.example {}", REQUESTS[0]);
    let head = fetch(clients(&hosts)[0], &door(), &from_page).1;
    assert!(head.contains("-origin: http://crm.example"), "{head}");
    // Asterisk has moved there. It serves `/ws` to whoever finds it, and answers a request that is no upgrade with 426.
    let local = |server, path| fetch(hosts.host(active), server, path).0;
    let found = [LOCAL, "http://127.0.0.1:15087"].map(|server| local(server, "/ws"));
    assert_eq!(found, ["426", "404"]);
    let warning = "ConfigIgnored: ari.conf:13: [script] admits only loopback";
    assert!(
        problem(&hosts, active).starts_with(warning),
        "{}",
        problem(&hosts, active)
    );
    let checked = pbxctl(&hosts, active, &["check"]).unwrap();
    assert!(checked.output.contains(warning), "{checked:?}");
}

mod extended {
    use pbx_crds::calls::CallsSpec;
    use pbx_tests::ari::{Program, answer_with_tone, subject};
    use pbx_tests::asterisk_chroot::rootfs_of_release_16;
    use pbx_tests::bare_hosts::VIP6;
    use pbx_tests::call::Call;
    use pbx_tests::progress::output_of;

    use super::*;

    const ONLY_LOOPBACK: &str =
        "[/ari/bridges]\ntype=restriction\ndeny=0.0.0.0/0\npermit=127.0.0.1\n";
    const ALL_PATHS: &str = "[/]\ntype=restriction\ndeny=0.0.0.0/0\npermit=198.18.65.4/31\n";

    /// With the same files on all hosts, so that they compare their hashes.
    fn equal_settings(name: &str, restrictions: &str) -> BareSettings {
        let mut settings = settings(name, restrictions);
        let pjsip = format!("[udp]\ntype=transport\nprotocol=udp\nbind={PBX}\n");
        settings.files.push(("pjsip.conf".into(), pjsip));
        settings
    }

    /// Returns once the active has reloaded it, and the standbys are ready again.
    fn change(hosts: &BareHosts, active: usize, name: &str, text: &str) {
        let hash = |index| hosts.report(index).ok().and_then(|it| it.config_hash);
        let before = hash(active);
        (0..hosts.count()).for_each(|index| hosts.write_file(index, name, text).unwrap());
        wait_until("the reload", TIMEOUT * 2, || {
            Ok(hash(active) != before && (0..hosts.count()).all(|it| hash(it) == hash(active)))
        })
        .unwrap();
        assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), active);
    }

    #[test]
    fn changed_rules_hold_after_a_reload() {
        let hosts = BareHosts::start_with(equal_settings("aclload", "")).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let (pid, [office, building, _]) = (hosts.asterisk(active).unwrap().pid, clients(&hosts));
        Control::start(&hosts, "").compare(&hosts, active);
        let open = |key| {
            Client::new(&office.path(), VIP, key)
                .websocket(&key[..4])
                .unwrap()
        };
        let mut websocket = open("desk:sample");
        for restrictions in [ALL_PATHS, ONLY_LOOPBACK] {
            let http = files(restrictions).swap_remove(3);
            change(&hosts, active, &http.0, &http.1);
            Control::start(&hosts, restrictions).compare(&hosts, active);
            assert_eq!(ask(&mut websocket, "GET", "channels")["status_code"], 200);
        }
        // The last rule goes, and the password stays.
        let unrestricted = "[general]\nenabled=yes\n[desk]\ntype=user\npassword=sample\n";
        for users in [unrestricted, USERS] {
            change(&hosts, active, "ari.conf", users);
            assert_eq!(ask(&mut websocket, "GET", "channels")["status_code"], 200);
        }
        change(
            &hosts,
            active,
            "office.conf",
            "acl=building\npassword=other\n",
        );
        assert_eq!(answer(office, &door(), REQUESTS[0]), "401");
        assert_eq!(
            answer(building, &door(), "-u desk:other /ari/channels"),
            "200"
        );
        let end = std::iter::repeat_with(|| websocket.read()).find_map(Result::err);
        let end = end.unwrap().to_string();
        assert!(end.contains("reset"), "the old password's websocket: {end}");
        assert_eq!(hosts.asterisk(active).unwrap().pid, pid);
    }

    #[test]
    fn the_setting_keeps_every_client_at_loopback() {
        let doors = "doors: {addressRules: Loopback, ari: {listen: '0.0.0.0:8088'}}";
        let hosts = BareHosts::start_with(BareSettings {
            sections: vec![doors.into(); 3],
            ..settings("aclkeep", ONLY_LOOPBACK)
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        for request in REQUESTS {
            let expected = answer(hosts.host(active), LOCAL, request);
            for client in clients(&hosts) {
                assert_eq!(answer(client, &door(), request), expected, "{request}");
            }
        }
        let request = "-u script:sample /ari/bridges";
        assert_eq!(answer(clients(&hosts)[2], &door(), request), "200");
        assert!(!problem(&hosts, active).contains("loopback"));
    }

    #[test]
    fn rules_that_cannot_be_read_refuse_and_the_status_names_them() {
        let mut settings = settings(
            "acldb",
            "[/ari/asterisk]\ntype=restriction\nacl=of_database\n",
        );
        settings.files[2].1 = "acl=of_database\n".into();
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        for (request, status) in [
            ("-u anyone:sample /ari/asterisk/ping", "403"),
            ("-u desk:sample /ari/channels", "403"),
            ("-u anyone:sample /ari/channels", "200"),
        ] {
            assert_eq!(
                fetch(clients(&hosts)[0], &door(), request).0,
                status,
                "{request}"
            );
        }
        let problem = problem(&hosts, active);
        for place in ["http.conf:6", "office.conf:1"] {
            let expected = format!("{place}: acl.conf has no [of_database]");
            assert!(problem.contains(&expected), "{problem}");
        }
        assert_registration_is_replicated(&hosts, active);
    }

    #[test]
    fn a_prefix_and_ipv6_are_judged_and_a_standby_refuses_too() {
        let rules = "prefix=pbx\n[/pbx/ari]\ntype=restriction\ndeny=0.0.0.0/0,::/0\npermit=198.18.65.4,fd00:65::4\n";
        let hosts = BareHosts::start_with(BareSettings {
            sections: vec!["doors: {ari: {listen: '[::]:8088'}}".into(); 3],
            ..settings("aclsix", rules)
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let standby = format!("http://{}:8088", hosts.host((active + 1) % 3).address);
        let servers = [door(), format!("http://[{VIP6}]:8088"), standby];
        let expected = [["200", "200", "503"], ["403"; 3]];
        for (client, expected) in clients(&hosts).into_iter().zip(expected) {
            let own = format!("fd00:65::{}/64", client.address.octets()[3]);
            let add = [
                "addr",
                "add",
                &own,
                "dev",
                pbx_tests::netns::HOST_LINK,
                "nodad",
            ];
            output_of(client.command("ip").args(add)).unwrap();
            let status =
                |server: &String| fetch(client, server, "-u anyone:sample /pbx/ari/channels").0;
            assert_eq!(servers.each_ref().map(status), expected, "{own}");
        }
        assert_eq!(
            answer(
                clients(&hosts)[0],
                &door(),
                "-u desk:sample /pbx/ari/channels"
            ),
            "200"
        );
        assert_registration_is_replicated(&hosts, active);
    }

    #[test]
    fn a_program_keeps_its_caller_through_a_kill_though_loopback_is_shut_out() {
        let mut settings = settings("aclhub", "[/]\ntype=restriction\nacl=building\n");
        settings.calls =
            serde_yaml::from_str::<CallsSpec>("{recover: true, applications: [desk]}").unwrap();
        let dialplan = "[default]\nexten => 600,1,Stasis(desk)\n";
        settings
            .files
            .push(("extensions.conf".into(), dialplan.into()));
        let hosts = BareHosts::start_with(settings).unwrap();
        hosts.wait_healthy(TIMEOUT).unwrap();
        assert_websockets_follow_the_rules(&hosts, "desk");
        let office = clients(&hosts)[0];
        let client = Client::new(&office.path(), VIP, ari::KEY);
        let program = Program::start(client, "desk", answer_with_tone).unwrap();
        let mut call = Call::begin_with_audio(&office.path(), office.address, PBX, "600").unwrap();
        let playback = subject(&program.wait("PlaybackStarted", "", 1).unwrap()).to_owned();
        hosts
            .kill_asterisk(hosts.wait_calls_replicated(TIMEOUT).unwrap())
            .unwrap();
        call.wait_reinvite(TIMEOUT).unwrap();
        program.wait_connections(2).unwrap();
        program
            .client
            .ask(&format!("GET playbacks/{playback}"))
            .unwrap();
        assert_eq!(program.events_on("StasisStart", "").len(), 1);
    }

    /// Asterisk 16 knows no restrictions, and would refuse an ari.conf with address rules.
    #[test]
    fn the_doors_apply_a_restriction_that_an_old_asterisk_ignores() {
        let mut settings = settings("aclold", ONLY_BUILDING);
        settings.files[1].1 = ari::CONFIGURATION.into();
        settings.rootfs = Some(rootfs_of_release_16().unwrap());
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let status = |client| fetch(client, &door(), "-u desk:sample /ari/channels").0;
        assert_eq!(clients(&hosts).map(status), ["200", "200", "403"]);
        assert_registration_is_replicated(&hosts, active);
    }
}
