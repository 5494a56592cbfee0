//! The rules of the fence, as text for `nft`. Pure.
//!
//! Everything to and from a floating address goes through `gate`, in both directions: what a frozen server had queued is
//! answered after the thaw, so the way out is fenced as well. `gate` lets pass only while the kernel has not timed out the one
//! element of `lease`. ARP, and the neighbour messages of IPv6, are fenced on the link itself, so that the address can stay
//! configured on every node: that is another table, with a `lease` of its own. Linux answers ARP for an address on every link that it has,
//! so a third table keeps all other links silent, also those that come later, whoever is active: the address belongs to its link.
//!
//! One kind of packet leaves a shut gate: a TCP reset. It serves no request, and without it a phone would not notice that its connection
//! ended with the role. By choice, fenced ports also answer with ICMP's port unreachable.
//!
//! ```text
//!   in, out ──► gate: in set lease? pass : drop
//!
//!   a datagram of the sidecar to itself ──► inet: renew ──► netdev: renew ──► dropped: both did it
//! ```
//!
//! `lease` is renewed by datagrams that these rules recognise by a secret, as they pass the loopback device, not by changing the rules:
//! nftables has one lock for the whole network namespace, and a tool that loads a large rule set holds it for seconds. The first table
//! writes a second secret into each request that it applies; the second table applies only such requests and drops them, which the sender
//! sees as an error.
//!
//! Loading it again replaces the rules and keeps the elements: a sidecar that was restarted does not interrupt its service.

use std::fmt::Write;
use std::net::IpAddr;
use std::time::Duration;

use pbx_fence_requests::{
    DROP_INVITES_REQUEST, DROP_INVITES_TIME, HOLD_481_REQUEST, HOLD_481_TIME, PASS_481_REQUEST,
    PASS_INVITES_REQUEST, RELAY_PORT, RELAY_USER, TURN_INVITES_REQUEST, TURN_INVITES_TIME,
    TURN_REFERS_REQUEST, WILDCARD_PORT_REQUEST,
};

use pbx_crds::cluster::Protocol;

use super::renewal::{Request, Secrets};
use super::timeout_steps::{FRESH_WINDOW, TimeoutSteps};
use crate::plan::{PortRange, Vip, VipPlan};

/// Before connection tracking and everybody else's rules, which are at -300 and later.
const PRIORITY: i32 = -310;
/// The link's hooks have no other users that matter; the earliest usual place.
const LINK_PRIORITY: i32 = -500;
/// Before iptables' source NAT, which is at 100.
const SOURCE_PRIORITY: i32 = 90;
/// After the host's firewall, which need not know the relay's port.
const LATE_PRIORITY: i32 = 250;
/// Longer than Asterisk takes to start.
const REFUSAL_DELAY: Duration = Duration::from_secs(30);

/// Longer than the tracker of calls takes to hear of a promotion.
const OPENING_TIME: Duration = Duration::from_millis(50);
/// One tick of the slowest kernel. A timeout of no ticks would be none.
const SHORTEST_TIMEOUT: Duration = Duration::from_millis(10);

/// A key for sets of one element. A rule cannot name a constant; this one is the same for every packet.
const KEY: &str = "meta mark & 0x0";
/// Declares such a set. One that nft 1.1.3 or later makes of `type mark` crashes every nft 1.0.6 on the host, such as that of an older kube-proxy
/// (kubernetes/kubernetes#136786). The kernel takes both for the same set.
const SET: &str = "{ typeof meta mark; flags dynamic, timeout; }";

/// The whole rule set, as a transaction that replaces existing rules and keeps set elements. A sender that knows `secrets` can open the
/// fence for the given timeout steps.
pub fn rules(plan: &VipPlan, timeout_steps: TimeoutSteps, secrets: Secrets) -> String {
    let mut text = String::new();
    write_address_table(&mut text, plan, timeout_steps, secrets);
    write_link_table(&mut text, plan, timeout_steps, secrets);
    text
}

/// Rules that block ARP for each address on all links but its own, and for a routed one on all. Packet sockets, such as that of `MetalLB`'s
/// speaker, pass no such rule. A separate transaction, since not every kernel supports ARP tables.
pub fn arp_rules(plan: &VipPlan) -> String {
    let table = format!("arp {}", plan.table);
    let mut text = format!("add table {table}\n");
    for (chain, hook) in [("in", "input"), ("out", "output")] {
        let hook = format!(" {{ type filter hook {hook} priority 0; policy accept; }}");
        add_chain(&mut text, &format!("{table} {chain}"), &hook);
    }
    for address in plan.addresses.iter().filter(|address| address.ip.is_ipv4()) {
        let (ip, device) = (address.ip, address.device());
        // Only requests: the answers to what the active itself asks with this address may come by any link.
        let arp_request = format!("arp operation request arp daddr ip {ip}");
        let rule = format!("add rule {table} in iifname != \"{device}\" {arp_request} drop");
        line(&mut text, &rule);
        if address.is_routed {
            // Linux asks from the source of the waiting packet. Neighbours would learn the address from that, and routers ignore a sender of
            // another subnet. A probe (RFC 5227, 2.1.1) is answered, and teaches nothing.
            let as_probe =
                format!("arp operation request arp saddr ip {ip} arp saddr ip set 0.0.0.0");
            line(&mut text, &format!("add rule {table} out {as_probe}"));
        }
    }
    text
}

/// Applies `verb`, which is `delete` or `flush`, to the table of a family, whether it exists or not.
pub fn removal(plan: &VipPlan, verb: &str, family: &str) -> String {
    let table = &plan.table;
    format!("add table {family} {table}\n{verb} table {family} {table}\n")
}

fn write_address_table(
    text: &mut String,
    plan: &VipPlan,
    timeout_steps: TimeoutSteps,
    secrets: Secrets,
) {
    let table = format!("inet {}", plan.table);
    write_gate(text, &table);
    // Untracked, so that a full conntrack table cannot drop the request.
    let verdict = format!("@th,64,64 set {:#x} notrack accept", secrets.applied);
    add_chain(text, &format!("{table} renew"), "");
    write_renewals(text, &table, timeout_steps, &verdict);
    for (chain, hook) in [("in", "prerouting"), ("out", "output")] {
        add_chain(
            text,
            &format!("{table} {chain}"),
            &format!(" {{ type filter hook {hook} priority {PRIORITY}; policy accept; }}"),
        );
    }
    if plan.recovers_calls {
        write_481_filter(text, &table, plan, secrets);
        write_relay_redirect(text, &table, plan);
        write_request_redirects(text, &table, plan);
        write_invite_filter(text, &table, plan, secrets);
    }
    line(
        text,
        &format!(
            "add rule {table} out oifname \"lo\" @th,64,64 {:#x} jump renew",
            secrets.request
        ),
    );
    write_refusal_filter(text, &table, plan);
    if plan.relays_rtp {
        write_rtp_error_filter(text, &table, plan);
    }
    line(text, &format!("add rule {table} out tcp flags rst accept"));
    for address in &plan.addresses {
        let (family, ip) = (family_of(address.ip), address.ip);
        let verdict = verdict_for(plan, ip);
        line(
            text,
            &format!("add rule {table} in {family} daddr {ip} {verdict}"),
        );
        line(
            text,
            &format!("add rule {table} out {family} saddr {ip} {verdict}"),
        );
    }
    write_port_rules(text, &table, plan);
    write_source_rules(text, &table, plan);
}

/// A phone connects again as soon as its connection has ended. If it is refused, since Asterisk has died or still starts, Linphone waits a minute.
/// So a port that has just ended a connection leaves a SYN unanswered, and TCP repeats it. Other ports refuse at once: phones that try TCP before UDP
/// rely on that (RFC 3261, 18.1.1).
fn write_refusal_filter(text: &mut String, table: &str, plan: &VipPlan) {
    // The kernel's answer to a SYN for a port that nobody listens on (RFC 9293, 3.10.7.1).
    const REFUSAL: &str = "tcp flags == rst | ack tcp sequence 0";
    let set = "{ typeof tcp sport; flags dynamic, timeout; }";
    line(text, &format!("add set {table} ending {set}"));
    let seconds = REFUSAL_DELAY.as_secs();
    let note = format!("update @ending {{ tcp sport timeout {seconds}s }}");
    for Vip { ip, .. } in &plan.addresses {
        let rule = format!("add rule {table} out {} saddr {ip}", family_of(*ip));
        line(text, &format!("{rule} {REFUSAL} tcp sport @ending drop"));
        line(text, &format!("{rule} tcp flags fin {note}"));
        let is_abort = "tcp flags == rst | ack tcp sequence != 0";
        line(text, &format!("{rule} {is_abort} {note}"));
        if plan.recovers_calls {
            // The resets of the previous active's connections.
            line(text, &format!("{rule} tcp flags == rst {KEY} @gap {note}"));
        }
    }
}

/// The port of a bot's RTP is closed while the sidecar restarts, and just after a promotion. ICMP's port unreachable would be an error on the bot's
/// connected socket, at which many stop reading. RTP is known by its version (RFC 3550, 5.1) in the packet that ICMP quotes; SIP is still refused.
fn write_rtp_error_filter(text: &mut String, table: &str, plan: &VipPlan) {
    /// Those of ICMP and of UDP.
    const HEADER_BYTES: usize = 8 + 8;
    for Vip { ip, .. } in &plan.addresses {
        let (icmp, ip_header_bytes) = if ip.is_ipv4() {
            ("icmp", 20)
        } else {
            ("icmpv6", 40)
        };
        let (family, bit) = (family_of(*ip), 8 * (HEADER_BYTES + ip_header_bytes));
        let is_error = format!("{icmp} type destination-unreachable {icmp} code port-unreachable");
        line(
            text,
            &format!(
                "add rule {table} out {family} saddr {ip} {is_error} @th,{bit},8 & 0xc0 == 0x80 drop"
            ),
        );
    }
}

/// Keeps a routed address as the source of what Asterisk sends first, such as a re-INVITE. The ip-masq-agent of Kubernetes, like the rules of GKE's nodes,
/// would put the machine's own there, and a phone's NAT would drop the packet. The first rule that translates a connection is the only one.
fn write_source_rules(text: &mut String, table: &str, plan: &VipPlan) {
    let is_routed = |address: &&Vip| address.is_routed;
    let mut routed = plan.addresses.iter().filter(is_routed).peekable();
    // Without one, the fence needs no NAT in the kernel.
    if routed.peek().is_some() {
        let hook = format!(" {{ type nat hook postrouting priority {SOURCE_PRIORITY}; }}");
        add_chain(text, &format!("{table} source"), &hook);
    }
    for Vip { ip, .. } in routed {
        let family = family_of(*ip);
        // Connections to a Service are left to kube-proxy.
        let own = format!("{family} saddr {ip} ct status & dnat == 0");
        let rule = format!("add rule {table} source {own} snat {family} to {ip}");
        line(text, &rule);
    }
}

/// Fences ports at all addresses of the host. Incoming packets are judged after routing, so that those forwarded to pods pass.
fn write_port_rules(text: &mut String, table: &str, plan: &VipPlan) {
    let hook = format!(" {{ type filter hook input priority {PRIORITY}; policy accept; }}");
    add_chain(text, &format!("{table} ports"), &hook);
    // At a floating address the relay's port is fenced with all others.
    let relay = [Protocol::Udp, Protocol::Tcp].map(|protocol| PortRange {
        protocol,
        first: RELAY_PORT,
        last: RELAY_PORT,
    });
    let relay = relay
        .iter()
        .filter(|_| plan.recovers_calls && plan.own_address.is_some());
    for ports in plan.ports.iter().chain(relay) {
        let (protocol, range) = format_ports(*ports);
        let verdict = match (plan.rejects, ports.protocol) {
            (false, _) => "jump gate".to_owned(),
            (true, Protocol::Udp) => format!("{KEY} != @lease counter name dropped reject"),
            (true, Protocol::Tcp) => {
                format!("{KEY} != @lease counter name dropped reject with tcp reset")
            }
        };
        line(
            text,
            &format!("add rule {table} ports iifname != \"lo\" {protocol} dport {range} {verdict}"),
        );
        line(
            text,
            &format!("add rule {table} out oifname != \"lo\" {protocol} sport {range} jump gate"),
        );
    }
}

/// Drops Asterisk's 481 responses after a promotion and while recovered calls last: Asterisk does not know their old dialogs, and their phones would
/// hang up. Every request to a shut fence renews the set `gap`, and the last of these is the request that opens the fence. Later the tracker of calls
/// renews it, and sends the 481s that other dialogs deserve. It does not see `chan_sip`'s, so it names those ports in the set `untracked`.
/// In `wildcard` it names those from which Asterisk sends with the machine's own address. These rules let nothing pass.
fn write_481_filter(text: &mut String, table: &str, plan: &VipPlan, secrets: Secrets) {
    line(text, &format!("add set {table} gap {SET}"));
    let is_closed = asks_shut_fence(secrets);
    let renew = format!(
        "update @gap {{ {KEY} timeout {}s }}",
        HOLD_481_TIME.as_secs()
    );
    line(text, &format!("add rule {table} out {is_closed} {renew}"));
    let is_request = format!(
        "oifname \"lo\" udp dport {RELAY_PORT} {}",
        payload_begins(&HOLD_481_REQUEST)
    );
    line(
        text,
        &format!("add rule {table} out {is_request} {renew} drop"),
    );
    line(
        text,
        &format!("add set {table} untracked {{ typeof udp dport; flags dynamic, timeout; }}"),
    );
    let (is_request, seconds) = (payload_begins(&PASS_481_REQUEST), HOLD_481_TIME.as_secs());
    let renew = format!("update @untracked {{ udp dport timeout {seconds}s }}");
    line(
        text,
        &format!("add rule {table} out oifname \"lo\" meta l4proto udp {is_request} {renew} drop"),
    );
    line(
        text,
        &format!("add set {table} wildcard {{ typeof udp dport; flags dynamic; }}"),
    );
    let is_request = payload_begins(&WILDCARD_PORT_REQUEST);
    line(
        text,
        &format!(
            "add rule {table} out oifname \"lo\" meta l4proto udp {is_request} add @wildcard {{ udp dport }} drop"
        ),
    );
    let is_481 = payload_begins(b"SIP/2.0 481 Call");
    line(
        text,
        &format!(
            "add rule {table} out oifname != \"lo\" udp sport @wildcard udp sport != @untracked {is_481} {KEY} @gap drop"
        ),
    );
    for ip in &plan.service_addresses() {
        let from_asterisk = format!(
            "oifname != \"lo\" {} saddr {ip} udp sport != {RELAY_PORT} udp sport != @untracked",
            family_of(*ip)
        );
        line(
            text,
            &format!("add rule {table} out {from_asterisk} {is_481} {KEY} @gap drop"),
        );
    }
}

/// Turns the requests that recover a call to the relay, which Asterisk would send to an endpoint's `outbound_proxy`.
fn write_relay_redirect(text: &mut String, table: &str, plan: &VipPlan) {
    let hook = format!(
        " {{ type route hook output priority {}; policy accept; }}",
        PRIORITY - 1
    );
    add_chain(text, &format!("{table} relay"), &hook);
    for method in ["INVITE", "CANCEL", "ACK"] {
        let is_placeholder = payload_begins(format!("{method} sip:{RELAY_USER}@").as_bytes());
        for ip in &plan.service_addresses() {
            let redirect = format!(
                "{} daddr set {ip} udp dport set {RELAY_PORT}",
                family_of(*ip)
            );
            line(
                text,
                &format!(
                    "add rule {table} relay udp dport != {RELAY_PORT} {is_placeholder} {redirect}"
                ),
            );
        }
    }
}

/// Turns incoming requests to the relay, at the ports that the tracker of calls names: REFERs while recovered calls last, and INVITEs while they are
/// dialled. The relay passes them on over loopback, so it must get none that a firewall would have kept from Asterisk's port.
fn write_request_redirects(text: &mut String, table: &str, plan: &VipPlan) {
    let hook = format!(" {{ type filter hook input priority {LATE_PRIORITY}; policy accept; }}");
    add_chain(text, &format!("{table} refer"), &hook);
    // The relay cannot tell to which address a new call was sent, and takes the first.
    for (method, set, request, time, addresses) in [
        (
            "REFER ",
            "refers",
            TURN_REFERS_REQUEST,
            HOLD_481_TIME,
            usize::MAX,
        ),
        (
            "INVITE ",
            "invites",
            TURN_INVITES_REQUEST,
            TURN_INVITES_TIME,
            1,
        ),
    ] {
        line(
            text,
            &format!("add set {table} {set} {{ typeof udp dport; flags dynamic, timeout; }}"),
        );
        let (is_request, seconds) = (payload_begins(&request), time.as_secs());
        let renew = format!("update @{set} {{ udp dport timeout {seconds}s }}");
        line(
            text,
            &format!(
                "add rule {table} out oifname \"lo\" meta l4proto udp {is_request} {renew} drop"
            ),
        );
        let rule = format!(
            "add rule {table} refer iifname != \"lo\" ip protocol udp {}",
            payload_begins(method.as_bytes())
        );
        line(text, &format!("{rule} udp dport {RELAY_PORT} drop"));
        let ips = plan.service_addresses().into_iter().filter(IpAddr::is_ipv4);
        for ip in ips.take(addresses) {
            line(
                text,
                &format!("{rule} ip daddr {ip} udp dport @{set} udp dport set {RELAY_PORT}"),
            );
        }
    }
}

/// Drops the INVITEs that are not turned: just after the fence has opened, and then for as long as the tracker of calls asks. They would overtake the calls
/// that it recovers, and their senders repeat them. As with `gap`, the last request to a shut fence is the one that opens it.
fn write_invite_filter(text: &mut String, table: &str, plan: &VipPlan, secrets: Secrets) {
    const INVITE: &[u8] = b"INVITE ";
    let asks = |request: [u8; 8]| {
        format!(
            "oifname \"lo\" udp dport {RELAY_PORT} {}",
            payload_begins(&request)
        )
    };
    add_chain(text, &format!("{table} invite"), "");
    for set in ["opening", "dialling"] {
        line(text, &format!("add set {table} {set} {SET}"));
        line(
            text,
            &format!("add rule {table} refer iifname != \"lo\" {KEY} @{set} jump invite"),
        );
    }
    for (request, set, time, verdict) in [
        (
            asks_shut_fence(secrets),
            "opening",
            OPENING_TIME,
            "continue",
        ),
        (
            asks(DROP_INVITES_REQUEST),
            "dialling",
            DROP_INVITES_TIME,
            "drop",
        ),
        (
            asks(PASS_INVITES_REQUEST),
            "dialling",
            SHORTEST_TIMEOUT,
            "drop",
        ),
    ] {
        let renew = format!("update @{set} {{ {KEY} timeout {}ms }}", time.as_millis());
        line(
            text,
            &format!("add rule {table} out {request} {renew} {verdict}"),
        );
    }
    for ip in plan.service_addresses() {
        let rule = format!("add rule {table} invite {} daddr {ip}", family_of(ip));
        line(
            text,
            &format!(
                "{rule} udp dport != {RELAY_PORT} {} drop",
                payload_begins(INVITE)
            ),
        );
        // TCP's header without options, and with timestamps.
        for words in [5, 8] {
            let is_invite = format!("tcp doff {words} {}", begins_after(words, INVITE));
            line(
                text,
                &format!("{rule} tcp dport != {RELAY_PORT} {is_invite} drop"),
            );
        }
    }
}

fn asks_shut_fence(secrets: Secrets) -> String {
    format!(
        "oifname \"lo\" @th,64,64 {:#x} {KEY} != @lease",
        secrets.request
    )
}

/// Matches the first bytes of a datagram; nftables compares at most 16.
fn payload_begins(start: &[u8]) -> String {
    begins_after(2, start)
}

/// The same behind a header of so many 32-bit words.
fn begins_after(header_words: usize, start: &[u8]) -> String {
    let start = &start[..start.len().min(16)];
    let number = start
        .iter()
        .fold(0, |sum, byte| sum << 8 | u128::from(*byte));
    format!("@th,{},{} {number:#x}", header_words * 32, start.len() * 8)
}

fn verdict_for(plan: &VipPlan, ip: IpAddr) -> &'static str {
    if plan.withheld.contains(&ip) {
        "drop"
    } else {
        "jump gate"
    }
}

fn family_of(ip: IpAddr) -> &'static str {
    if ip.is_ipv4() { "ip" } else { "ip6" }
}

fn write_link_table(
    text: &mut String,
    plan: &VipPlan,
    timeout_steps: TimeoutSteps,
    secrets: Secrets,
) {
    let table = format!("netdev {}", plan.table);
    write_gate(text, &table);
    add_chain(
        text,
        &format!("{table} renew"),
        &format!(
            " {{ type filter hook egress device \"lo\" priority {LINK_PRIORITY}; policy accept; }}"
        ),
    );
    line(
        text,
        &format!(
            "add rule {table} renew @th,64,64 != {:#x} accept",
            secrets.applied
        ),
    );
    write_renewals(text, &table, timeout_steps, "drop");
    for (at, interface) in plan.interfaces().into_iter().enumerate() {
        for (chain, hook) in [("in", "ingress"), ("out", "egress")] {
            add_chain(
                text,
                &format!("{table} {chain}{at}"),
                &format!(
                    " {{ type filter hook {hook} device \"{interface}\" priority {LINK_PRIORITY}; policy accept; }}"
                ),
            );
        }
        let is_here = |address: &&Vip| address.interface == interface;
        for address in plan.announced().filter(is_here) {
            write_neighbour_rules(text, &table, at, address.ip, verdict_for(plan, address.ip));
        }
    }
}

/// Gates incoming ARP and neighbour requests for the address, and outgoing replies and announcements.
fn write_neighbour_rules(text: &mut String, table: &str, at: usize, ip: IpAddr, verdict: &str) {
    match ip {
        IpAddr::V4(ip) => {
            line(
                text,
                &format!("add rule {table} in{at} arp daddr ip {ip} {verdict}"),
            );
            line(
                text,
                &format!("add rule {table} out{at} arp saddr ip {ip} {verdict}"),
            );
        }
        IpAddr::V6(ip) => {
            // The target stands eight bytes into the message; nft of Debian 12 has no name for it.
            let target = format!("@th,64,128 {:#034x}", u128::from(ip));
            line(
                text,
                &format!(
                    "add rule {table} in{at} icmpv6 type nd-neighbor-solicit {target} {verdict}"
                ),
            );
            line(
                text,
                &format!(
                    "add rule {table} out{at} icmpv6 type nd-neighbor-advert {target} {verdict}"
                ),
            );
        }
    }
}

fn write_gate(text: &mut String, table: &str) {
    line(text, &format!("add table {table}"));
    line(text, &format!("add counter {table} dropped"));
    line(text, &format!("add set {table} lease {SET}"));
    add_chain(text, &format!("{table} fresh"), "");
    add_chain(text, &format!("{table} gate"), "");
    line(text, &format!("add rule {table} gate {KEY} @lease accept"));
    line(
        text,
        &format!("add rule {table} gate counter name dropped drop"),
    );
}

/// Writes this table's rule for each request; `verdict` is the datagram's verdict. An open request outside the fresh window passes through unchanged.
///
/// A request is fresh if it closely follows another, which nftables expresses as an exceeded rate limit. (Sets with a timeout could do this
/// too, but an expired element stays until garbage collection, and at most 16 of one key can be in a set.)
fn write_renewals(text: &mut String, table: &str, timeout_steps: TimeoutSteps, verdict: &str) {
    let rate = Duration::from_secs(1).as_millis() / FRESH_WINDOW.as_millis();
    let mut on = |chain: &str, request: Request, what: &str| {
        let number = request.number();
        let rule = format!("add rule {table} {chain} @th,128,16 {number} {what}{verdict}");
        line(text, &rule);
    };
    let close = format!("delete @lease {{ {KEY} }} ");
    on("renew", Request::Close, &close);
    on("fresh", Request::Freshen, "");
    for (step, time) in timeout_steps.steps() {
        let milliseconds = time.as_millis();
        let open = format!("update @lease {{ {KEY} timeout {milliseconds}ms }} ");
        on("fresh", Request::Open(step), &open);
    }
    let fresh = format!("limit rate over {rate}/second burst 1 packets goto fresh");
    line(text, &format!("add rule {table} renew {fresh}"));
    let number = Request::Freshen.number();
    line(
        text,
        &format!("add rule {table} renew @th,128,16 {number} {verdict}"),
    );
}

fn add_chain(text: &mut String, chain: &str, kind: &str) {
    line(text, &format!("add chain {chain}{kind}"));
    line(text, &format!("flush chain {chain}"));
}

fn format_ports(ports: PortRange) -> (String, String) {
    let range = if ports.first == ports.last {
        ports.first.to_string()
    } else {
        format!("{}-{}", ports.first, ports.last)
    };
    (ports.protocol.as_str().to_lowercase(), range)
}

fn line(text: &mut String, line: &str) {
    writeln!(text, "{line}").expect("a text can grow");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text() -> String {
        let timeout_steps = TimeoutSteps::new(Duration::from_millis(800), Duration::from_millis(4));
        let secrets = Secrets {
            request: 0xa,
            applied: 0xb,
        };
        rules(&plan(), timeout_steps, secrets)
    }

    fn plan() -> VipPlan {
        let address = |ip: &str, interface: &str| Vip {
            ip: ip.parse().unwrap(),
            prefix: 24,
            interface: interface.into(),
            is_routed: false,
            has_route: false,
        };
        VipPlan {
            table: "pbxha_office".into(),
            addresses: vec![address("192.0.2.50", "eth0"), address("fd00::50", "eth1")],
            ports: vec![PortRange {
                protocol: Protocol::Udp,
                first: 10_000,
                last: 20_000,
            }],
            ..VipPlan::default()
        }
    }

    #[test]
    fn each_address_is_fenced_in_both_directions_and_on_its_own_link() {
        let text = text();
        for rule in [
            "add rule inet pbxha_office in ip daddr 192.0.2.50 jump gate",
            "add rule inet pbxha_office out tcp flags rst accept\nadd rule inet pbxha_office in ip daddr",
            "add rule inet pbxha_office out ip6 saddr fd00::50 jump gate",
            "add rule inet pbxha_office ports iifname != \"lo\" udp dport 10000-20000 jump gate",
            "add rule netdev pbxha_office out0 arp saddr ip 192.0.2.50 jump gate",
            "add rule netdev pbxha_office in1 icmpv6 type nd-neighbor-solicit @th,64,128 0xfd000000000000000000000000000050 jump gate",
            "add rule inet pbxha_office renew limit rate over 500/second burst 1 packets goto fresh",
            "add rule inet pbxha_office fresh @th,128,16 66 update @lease { meta mark & 0x0 timeout 800ms } @th,64,64 set 0xb notrack accept",
            "add rule netdev pbxha_office renew @th,128,16 2 delete @lease { meta mark & 0x0 } drop",
        ] {
            assert!(text.contains(rule), "{rule} is missing in\n{text}");
        }
        assert!(!text.contains("in0 icmpv6"), "{text}");
    }

    #[test]
    fn arp_for_a_vip_is_dropped_on_other_links() {
        let text = arp_rules(&plan());
        let rule = "add rule arp pbxha_office in iifname != \"eth0\" arp operation request arp daddr ip 192.0.2.50 drop\n";
        assert!(text.contains(rule), "{text}");
        assert!(!text.contains("fd00::50"), "{text}");
    }

    #[test]
    fn loading_never_deletes_a_set_or_a_table() {
        let text = text() + &arp_rules(&plan());
        let deletes = |line: &str| {
            let first = ["delete", "flush set", "flush table", "flush ruleset"];
            first.iter().any(|command| line.starts_with(command))
        };
        assert_eq!(text.lines().find(|line| deletes(line)), None);
    }
}
