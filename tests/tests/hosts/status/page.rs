//! The web page in a real Chromium, used by keyboard alone. Screenshots are kept with the logs.

use pbx_tests::bare_hosts::{BareHosts, READ_TOKEN, TOKEN, wait_for_other};
use pbx_tests::browser::Browser;
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;

use super::{MARKUP, TIMEOUT, call, start};

const DESKTOP: [u32; 2] = [1200, 900];
const PHONE: [u32; 2] = [360, 1900];

#[test]
fn follows_a_failover_makes_a_switchover_and_outlives_its_node() {
    let hosts = start("page");
    let mut page = Browser::start(hosts.host(3), &[]).unwrap();
    let first = hosts.wait_healthy(TIMEOUT).unwrap();
    // The page's own node, which is no active yet.
    let own = (first + 1) % 3;
    let _call = call(&hosts, first);
    let url = format!(
        "http://{}:8081/#token={READ_TOKEN}",
        hosts.host(own).address
    );
    page.open(&url).unwrap();
    wait_active(&mut page, first);
    page.wait_text("#verdict", "are ready to take over")
        .unwrap();
    let calls = format!("1\n\non pbx-{first}");
    page.wait_text("#calls", &calls).unwrap();
    page.wait_text("#data", "Current").unwrap();
    page.wait_text("#plot .legend", " ms").unwrap();
    check_policy(&mut page);

    hosts.kill_asterisk(first).unwrap();
    let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
    wait_active(&mut page, second);
    let why = format!("Asterisk ended on pbx-{first} (SIGKILL)");
    page.wait_text("#why", &why).unwrap();
    page.wait_text("#moves", "1 call lost").unwrap();
    page.wait_text("#moves", "last warnings").unwrap();
    page.evaluate("document.querySelector('summary').click()")
        .unwrap();
    page.wait_text("#moves", MARKUP).unwrap();
    assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), second);
    page.wait_text("#verdict", "are ready to take over")
        .unwrap();
    look(&mut page, "failover");

    let _call = call(&hosts, second);
    let third = switch_over(&mut page, &hosts, second);

    // A power failure closes no connection.
    hosts.crash(own).unwrap();
    page.wait_text("#headline", "Not connected").unwrap();
    let text = page.text("body").unwrap();
    for claim in ["is active", "Active", "Serving", "Live"] {
        assert!(!text.contains(claim), "{claim:?} in {text}");
    }
    assert!(text.contains("Was active"), "{text}");
    look(&mut page, "old");
    let last = if third == own {
        wait_for_other(&hosts, own, TIMEOUT).unwrap()
    } else {
        third
    };
    hosts.boot(own).unwrap();
    wait_active(&mut page, last);

    let silent = (0..3).find(|index| ![own, last].contains(index)).unwrap();
    let fence = ["fence", &format!("pbx-{silent}"), "--yes"];
    pbxctl(&hosts, silent, &fence).unwrap().assert(0, &[]);
    let card = format!("#nodes li:nth-child({})", silent + 1);
    page.wait_text(&card, "Stopped").unwrap();
    assert!(!page.text(&card).unwrap().contains("Good"));
    hosts.crash(silent).unwrap();
    let problem = format!("NodeDead pbx-{silent}");
    page.wait_text("#problems", &problem).unwrap();
    look(&mut page, "problem");
    check_log(&page);
}

fn wait_active(page: &mut Browser, index: usize) {
    let headline = format!("pbx-{index} is active");
    page.wait_text("#headline", &headline).unwrap();
}

/// Asks with a wrong token, calls off a switchover that waits, and then cuts the call; returns the new active.
fn switch_over(page: &mut Browser, hosts: &BareHosts, active: usize) -> usize {
    open_dialog(page);
    page.wait_text("#forecast", "1 call will be cut").unwrap();
    page.tab_to("token").unwrap();
    page.type_keys("wrong\r").unwrap();
    page.wait_text("#refusal", "The token is wrong").unwrap();
    assert_eq!(hosts.actives(), [active]);
    look(page, "switchover");
    // Tab selects a field's text, so that typing replaces it.
    page.tab_to("confirm").unwrap();
    page.tab_to("token").unwrap();
    page.type_keys(TOKEN).unwrap();

    choose(page, "W", "1 call will be waited for");
    page.wait_text("#progress", "under way").unwrap();
    open_dialog(page);
    confirm(page, "The role stays");
    page.wait_text("#progress", "The switchover was not made")
        .unwrap();
    assert_eq!(hosts.actives(), [active]);

    open_dialog(page);
    choose(page, "I", "1 call will be cut");
    let successor = wait_for_other(hosts, active, TIMEOUT).unwrap();
    wait_active(page, successor);
    page.wait_text("#progress", "The switchover is done")
        .unwrap();
    page.wait_text("#counts", "1 failover, 1 switchover")
        .unwrap();
    let stored = "JSON.stringify([localStorage, sessionStorage, document.cookie, location.href])";
    let stored = page.evaluate(stored).unwrap();
    assert!(!stored.to_string().contains(TOKEN), "{stored}");
    assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), successor);
    successor
}

fn open_dialog(page: &mut Browser) {
    page.tab_to("open-switchover").unwrap();
    page.type_keys("\r").unwrap();
}

/// Chooses a strategy by its first letter, and confirms.
fn choose(page: &mut Browser, letter: &str, forecast: &str) {
    page.tab_to("strategy").unwrap();
    page.type_keys(letter).unwrap();
    confirm(page, forecast);
}

fn confirm(page: &mut Browser, forecast: &str) {
    page.wait_text("#forecast", forecast).unwrap();
    page.tab_to("confirm").unwrap();
    page.type_keys("\r").unwrap();
    wait_until("the dialog to close", TIMEOUT, || {
        Ok(page.text("dialog")?.is_empty())
    })
    .unwrap();
}

/// The policy is strict, and a prefix in front of the page would break no URL.
fn check_policy(page: &mut Browser) {
    let policy = "fetch('.').then(answer => answer.headers.get('content-security-policy'))";
    let policy = page.evaluate(policy).unwrap().to_string();
    for rule in ["default-src 'none'", "frame-ancestors 'none'"] {
        assert!(policy.contains(rule), "{policy}");
    }
    assert!(!policy.contains("unsafe"), "{policy}");
    let absolute = r#"Promise.all(
        [".", ...performance.getEntriesByType("resource").map(entry => entry.name).filter(url => url.includes("/ui/"))]
            .map(url => fetch(url).then(answer => answer.text())))
        .then(texts => texts.join().match(/(href=|src=|from |\()["`](\/\w|https?:(?!\/\/www\.w3\.org)).*/g))"#;
    let absolute = page.evaluate(absolute).unwrap();
    assert!(absolute.is_null(), "{absolute}");
}

/// No script has failed, and the policy had nothing to refuse.
fn check_log(page: &Browser) {
    let lines = page.log().try_iter();
    let console: Vec<String> = lines.filter(|line| line.contains(":CONSOLE")).collect();
    assert_eq!(console, Vec::<String>::new());
}

/// Takes pictures, and checks that a phone need not scroll sideways.
fn look(page: &mut Browser, name: &str) {
    page.emulate(PHONE, "dark").unwrap();
    let overflow = "document.documentElement.scrollWidth - document.documentElement.clientWidth";
    assert_eq!(page.evaluate(overflow).unwrap(), 0, "{name}");
    page.screenshot(&format!("{name}-phone")).unwrap();
    page.emulate(DESKTOP, "light").unwrap();
    page.screenshot(name).unwrap();
}

mod extended {
    use pbx_crds::switchover::{FailoverMode, SwitchoverState};
    use pbx_tests::bare_hosts::{BareSettings, wait_state};
    use pbx_tests::clients;
    use pbx_tests::networks::Daemon;

    use super::*;

    fn open(hosts: &BareHosts, node: usize) -> Browser {
        let mut page = Browser::start(hosts.host(hosts.count()), &[]).unwrap();
        page.open(&format!(
            "http://{}:8081/#token={READ_TOKEN}",
            hosts.host(node).address
        ))
        .unwrap();
        page
    }

    #[test]
    fn another_nodes_page_calls_off_a_waiting_switchover_and_tells_a_drain_and_its_crash() {
        let hosts = start("pagewait");
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let _call = call(&hosts, active);
        hosts.request_switchover(active, "any WhenIdle").unwrap();
        wait_state(&hosts, active, SwitchoverState::Waiting).unwrap();
        let mut page = open(&hosts, (active + 2) % 3);
        let left = format!("1 call left on pbx-{active}");
        page.wait_text("#progress", &format!("waits for the end of calls. {left}"))
            .unwrap();
        open_dialog(&mut page);
        page.tab_to("token").unwrap();
        page.type_keys(TOKEN).unwrap();
        confirm(&mut page, "The role stays");
        wait_state(&hosts, active, SwitchoverState::Cancelled).unwrap();
        page.wait_text("#open-switchover", "Switch over").unwrap();

        open_dialog(&mut page);
        choose(&mut page, "D", "and be cut after");
        wait_state(&hosts, active, SwitchoverState::Draining).unwrap();
        page.wait_text("#progress", &left).unwrap();
        page.wait_text("#calls", &format!("1 left on pbx-{active}"))
            .unwrap();
        assert_eq!(
            page.evaluate("document.getElementById('open-switchover').disabled")
                .unwrap(),
            true
        );
        look(&mut page, "drain");

        hosts.kill_asterisk(active).unwrap();
        let ended = wait_state(&hosts, active, SwitchoverState::Done).unwrap();
        assert!(
            ended.message.ends_with("its calls are lost: 1"),
            "{ended:?}"
        );
        page.wait_text("#moves", "1 call lost").unwrap();
        check_log(&page);
    }

    #[test]
    fn five_nodes_in_mode_manual_fit_a_phone_and_one_whose_asterisk_cannot_run_is_dead() {
        let mut settings = BareSettings {
            clients: 1,
            ..BareSettings::plain("pagefive", 5)
        };
        settings.failover =
            serde_yaml::from_str("{keepalive: 300ms, warntime: 1500ms, deadtime: 3s}").unwrap();
        settings.failover.mode = FailoverMode::Manual;
        let hosts = BareHosts::start_with(settings).unwrap();
        wait_until("an active", TIMEOUT, || {
            Ok(!hosts.actives().is_empty() || hosts.post_action(0, "promote", "").is_ok())
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let broken = (active + 1) % 5;
        let mut page = open(&hosts, (active + 2) % 5);
        page.wait_text("#verdict", "only when asked").unwrap();
        assert!(
            !page
                .text("#verdict")
                .unwrap()
                .contains("ready to take over")
        );
        pbxctl(&hosts, active, &["status"])
            .unwrap()
            .assert(0, &["The mode is Manual"]);

        open_dialog(&mut page);
        page.wait_text("#to", &format!("pbx-{broken}")).unwrap();
        hosts.kill_guard(broken).unwrap();
        page.wait_text(&format!("#nodes li:nth-child({})", broken + 1), "Dead")
            .unwrap();
        assert!(!page.text("#to").unwrap().contains(&format!("pbx-{broken}")));
        let status = pbxctl(&hosts, active, &["status", "-o", "json"])
            .unwrap()
            .json()
            .unwrap();
        assert_eq!(status["nodes"][broken]["state"], "dead", "{status}");
        page.evaluate("document.getElementById('close').click()")
            .unwrap();
        for screen in [PHONE, DESKTOP] {
            page.emulate(screen, "light").unwrap();
            let overflow = "document.getElementById('data').scrollWidth - document.getElementById('data').clientWidth";
            assert_eq!(page.evaluate(overflow).unwrap(), 0, "{screen:?}");
        }
        look(&mut page, "five");
        check_log(&page);
    }

    #[test]
    fn works_below_a_prefix_of_a_proxy_and_claims_nothing_once_its_node_has_lost_power() {
        let hosts = start("pageproxy");
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let (own, folder) = ((active + 1) % 3, tempfile::tempdir().unwrap());
        let (node, at) = (hosts.host(own).address, folder.path().display());
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|it| format!("{it}_temp_path {at};"))
            .concat();
        let settings = format!(
            "daemon off; master_process off; pid {at}/pid; events {{}} http {{ access_log off; {temporary}
             server {{ listen 8000; location /office/ {{ proxy_pass http://{node}:8081/; proxy_buffering off; }} }} }}"
        );
        let file = folder.path().join("nginx.conf");
        std::fs::write(&file, settings).unwrap();
        let program = clients::debian("nginx").unwrap().join("usr/sbin/nginx");
        let mut nginx = hosts.host(4).command(program.to_str().unwrap());
        let _proxy = Daemon::start("nginx", nginx.args(["-e", "stderr", "-c"]).arg(&file)).unwrap();

        let mut page = Browser::start(hosts.host(3), &[]).unwrap();
        page.open(&format!(
            "http://{}:8000/office/#token={READ_TOKEN}",
            hosts.host(4).address
        ))
        .unwrap();
        wait_active(&mut page, active);
        page.wait_text("#calls", "0 registered").unwrap();
        page.wait_text("#data", "Current").unwrap();
        let links = "Promise.all(['json', 'metrics'].map(id => fetch(document.getElementById(id).href).then(it => it.status))).then(String)";
        assert_eq!(page.evaluate(links).unwrap(), "200,200");

        hosts.crash(own).unwrap();
        page.wait_text("#headline", "Not connected").unwrap();
        assert!(!page.text("#data").unwrap().contains("Current"));
    }
}
