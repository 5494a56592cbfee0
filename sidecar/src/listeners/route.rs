//! Decides which node carries out an action, or refuses it. Pure. A switchover goes to the active or, if there is none, to the node that is to
//! take over. Actions that do not move the role run on the node that received them.

use pbx_api::{Action, Refusal, View};

/// Where an action is done.
#[derive(Debug, PartialEq, Eq)]
pub enum Route {
    /// By this node.
    Here(Action),
    /// By the node at this index in the view.
    There(usize, Action),
    /// The action is refused.
    Nowhere(Refusal),
}

/// Routes `action` according to the current view.
pub fn route(view: &View, action: Action) -> Route {
    let moves_role = matches!(
        action,
        Action::Promote
            | Action::Demote
            | Action::Switchover { .. }
            | Action::CancelSwitchover
            | Action::Drill
    );
    if !moves_role {
        return Route::Here(action);
    }
    let successor = match &action {
        Action::Promote => Some(view.own),
        Action::Switchover { to: Some(name), .. } => match seat_of(view, name) {
            Some(seat) => Some(seat),
            None => return Route::Nowhere(Refusal::NoSuchNode(name.clone())),
        },
        _ => None,
    };
    let Some(active) = view.active else {
        return match successor {
            Some(successor) if successor == view.own => Route::Here(Action::Promote),
            Some(successor) => Route::There(successor, Action::Promote),
            None => not_possible("no node is active: name the node that shall take over"),
        };
    };
    if successor == Some(active) {
        return not_possible(&format!("{} is active already", view.nodes[active].name));
    }
    match action {
        Action::Promote => Route::There(
            active,
            Action::Switchover {
                to: Some(view.own().name.clone()),
                strategy: None,
            },
        ),
        Action::Demote if active != view.own => not_possible("this node is not active"),
        action if active == view.own => Route::Here(action),
        action => Route::There(active, action),
    }
}

fn seat_of(view: &View, name: &str) -> Option<usize> {
    view.nodes.iter().position(|node| node.name == name)
}

fn not_possible(why: &str) -> Route {
    Route::Nowhere(Refusal::NotPossible(why.into()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jiff::Timestamp;
    use pbx_api::NodeView;

    use super::*;

    fn view(own: usize, active: Option<usize>) -> View {
        let node = |name: &str| NodeView {
            name: name.into(),
            address: None,
            is_up: true,
            is_known: true,
            report: None,
        };
        View {
            cluster: "office".into(),
            cluster_started_at: Timestamp::UNIX_EPOCH,
            started_at: Timestamp::UNIX_EPOCH,
            own,
            nodes: vec![node("a"), node("b"), node("c")],
            active,
            epoch: 1,
            keepalive: Duration::from_millis(100),
            warntime: Duration::from_millis(400),
            deadtime: Duration::from_millis(800),
            initdead: Duration::from_secs(30),
        }
    }

    fn switchover(to: Option<&str>) -> Action {
        Action::Switchover {
            to: to.map(Into::into),
            strategy: None,
        }
    }

    #[test]
    fn a_switchover_is_done_by_the_active_wherever_it_is_asked() {
        let requested = switchover(Some("c"));
        assert_eq!(
            route(&view(0, Some(0)), requested.clone()),
            Route::Here(requested.clone())
        );
        assert_eq!(
            route(&view(1, Some(0)), requested.clone()),
            Route::There(0, requested)
        );
        let promoted = Route::There(0, switchover(Some("b")));
        assert_eq!(route(&view(1, Some(0)), Action::Promote), promoted);
        let demoted = Route::Here(Action::Demote);
        assert_eq!(route(&view(0, Some(0)), Action::Demote), demoted);
    }

    /// In mode Manual the cluster waits for exactly this command.
    #[test]
    fn while_no_node_is_active_the_named_one_takes_over() {
        let here = Route::Here(Action::Promote);
        assert_eq!(route(&view(1, None), Action::Promote), here);
        assert_eq!(route(&view(1, None), switchover(Some("b"))), here);
        let there = Route::There(2, Action::Promote);
        assert_eq!(route(&view(1, None), switchover(Some("c"))), there);
    }

    #[test]
    fn an_impossible_action_is_refused_before_any_node_is_asked() {
        for (own, active, action) in [
            (0, Some(0), Action::Promote),
            (1, Some(0), Action::Demote),
            (1, None, switchover(None)),
            (1, None, Action::CancelSwitchover),
            (1, Some(0), switchover(Some("a"))),
        ] {
            let route = route(&view(own, active), action.clone());
            assert!(
                matches!(route, Route::Nowhere(Refusal::NotPossible(_))),
                "{action:?}"
            );
        }
        let nobody = route(&view(1, Some(0)), switchover(Some("z")));
        assert_eq!(nobody, Route::Nowhere(Refusal::NoSuchNode("z".into())));
    }

    #[test]
    fn an_action_on_asterisk_is_done_here() {
        let here = Route::Here(Action::ReloadAsterisk);
        assert_eq!(route(&view(1, Some(0)), Action::ReloadAsterisk), here);
    }
}
