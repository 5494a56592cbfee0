//! Turns changes of the view into messages for clients: the state of nodes and links, and the roles of live nodes.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pbx_api::view::View;

use super::message::Message;
use super::nodes;

/// The state last reported to clients.
#[derive(Debug)]
pub struct ReportedState {
    nodes: BTreeMap<String, &'static str>,
    /// Only for live nodes.
    roles: BTreeMap<String, nodes::HeldResources>,
    links: BTreeMap<(String, String), &'static str>,
}

impl ReportedState {
    /// The current state as a baseline; a client that signs on queries that state itself.
    pub fn of(view: &View, now: Timestamp) -> Self {
        let nodes = view
            .nodes
            .iter()
            .map(|node| (node.name.clone(), nodes::status(view, node, now)));
        let links = view.nodes.iter().flat_map(|node| {
            let links = nodes::links(view, node).into_iter();
            links.map(|link| ((node.name.clone(), link.name), link.state))
        });
        let roles = view.nodes.iter().enumerate().filter_map(|(at, node)| {
            let is_alive = nodes::status(view, node, now) == "active";
            is_alive.then(|| (node.name.clone(), nodes::held(view, at)))
        });
        Self {
            nodes: nodes.collect(),
            roles: roles.collect(),
            links: links.collect(),
        }
    }

    /// Updates to `view` and returns a message per change. Node changes come first, since clients wait for them.
    pub fn update(&mut self, view: &View, now: Timestamp) -> Vec<Message> {
        let current = Self::of(view, now);
        let nodes = current
            .nodes
            .iter()
            .filter(|(name, status)| self.nodes.get(*name) != Some(*status))
            .map(|(name, status)| status_message(name, status, now));
        let roles = current
            .roles
            .iter()
            .filter(|(name, held)| self.roles.get(*name) != Some(*held))
            .map(|(name, held)| role_message(name, *held));
        let links = current
            .links
            .iter()
            .filter(|(name, state)| self.links.get(*name) != Some(*state))
            .map(|((node, link), state)| link_message(node, link, state));
        let messages = nodes.chain(roles).chain(links).collect();
        *self = current;
        messages
    }
}

/// A status message for each live node, like Heartbeat's own packet at each keepalive.
pub fn beats(view: &View, now: Timestamp) -> Vec<Message> {
    let living = view.nodes.iter().filter_map(|node| {
        let status = nodes::status(view, node, now);
        (status == "active").then(|| status_message(&node.name, status, now))
    });
    living.collect()
}

fn status_message(node: &str, status: &str, now: Timestamp) -> Message {
    Message::of_type("status")
        .with("st", status)
        .with("src", node)
        .with("ts", &format!("{:x}", now.as_second()))
}

/// The message that Heartbeat's nodes exchange when resources move; their clients receive it too.
fn role_message(node: &str, held: nodes::HeldResources) -> Message {
    Message::of_type("resource")
        .with("rsc_hold", held.resources)
        .with("rtype", "full")
        .with("isstable", if held.is_stable { "1" } else { "0" })
        .with("src", node)
}

fn link_message(node: &str, link: &str, state: &str) -> Message {
    Message::of_type("ifstat")
        .with("node", node)
        .with("ifname", link)
        .with("st", state)
}

#[cfg(test)]
mod tests {
    use pbx_api::fixtures;
    use pbx_api::fixtures::at;
    use pbx_crds::status::LinkState;

    use super::*;

    fn shown(messages: &[Message]) -> Vec<String> {
        let body = |message: &Message| {
            let body = String::from_utf8(message.encode()).unwrap();
            let fields = body.lines().filter(|line| line.contains('='));
            fields.collect::<Vec<_>>().join(" ")
        };
        messages.iter().map(body).collect()
    }

    #[test]
    fn only_changes_are_reported() {
        let mut view = fixtures::two_nodes();
        fixtures::set_links(&mut view, &[("office-1/eth0", LinkState::Up)]);
        let mut reported = ReportedState::of(&view, at(0x10));
        assert_eq!(reported.update(&view, at(0x11)), []);
        view.nodes[1].is_up = false;
        fixtures::set_links(&mut view, &[("office-1/eth0", LinkState::Down)]);
        assert_eq!(
            shown(&reported.update(&view, at(0x12))),
            [
                "t=status st=dead src=office-1 ts=12",
                "t=ifstat node=office-0 ifname=eth0 st=dead",
                "t=ifstat node=office-1 ifname=eth0 st=dead",
            ]
        );
        view.nodes[1].is_up = true;
        assert_eq!(
            shown(&reported.update(&view, at(0x13))),
            [
                "t=status st=active src=office-1 ts=13",
                "t=resource rsc_hold=none rtype=full isstable=1 src=office-1",
            ]
        );
        assert_eq!(reported.update(&view, at(0x14)), []);
    }

    #[test]
    fn a_role_change_is_reported_for_each_live_node() {
        let mut view = fixtures::two_nodes();
        let mut reported = ReportedState::of(&view, at(0x10));
        view.active = None;
        assert_eq!(
            shown(&reported.update(&view, at(0x11))),
            [
                "t=resource rsc_hold=none rtype=full isstable=0 src=office-0",
                "t=resource rsc_hold=none rtype=full isstable=0 src=office-1",
            ]
        );
        view.active = Some(1);
        assert_eq!(
            shown(&reported.update(&view, at(0x12))),
            [
                "t=resource rsc_hold=none rtype=full isstable=1 src=office-0",
                "t=resource rsc_hold=all rtype=full isstable=1 src=office-1",
            ]
        );
        assert_eq!(reported.update(&view, at(0x13)), []);
    }

    #[test]
    fn only_live_nodes_have_beats() {
        let mut view = fixtures::two_nodes();
        view.nodes[1].is_up = false;
        assert_eq!(
            shown(&beats(&view, at(0xff))),
            ["t=status st=active src=office-0 ts=ff"]
        );
    }
}
