//! Has Asterisk send the events of the class `dialplan` only while a client wants them. They are most of the events of a GUI's call, and the hub of each
//! node would get them all.

use pbx_syntax::ami::Message;

use super::Hub;
use super::session::Session;
use crate::class::Classes;

impl Hub {
    /// A connection begins with all classes, and the first such event that nobody wants turns them off.
    pub(super) fn drop_unwanted_dialplan_events(&mut self, event: &Message<'_>) {
        if event.privilege == Some(b"dialplan,all") && !self.sessions.iter_mut().any(|it| wants(it))
        {
            self.upstream.set_dialplan_events(false);
        }
    }

    /// After a client's login or event mask. Asterisk gets this before the client's next action.
    pub(super) fn restore_wanted_dialplan_events(&mut self, id: super::SessionId) {
        if self.sessions.get(id).is_some_and(wants) {
            self.upstream.set_dialplan_events(true);
        }
    }

    /// Asks again if Asterisk has refused.
    pub(super) fn tick_dialplan_events(&mut self) {
        if self.sessions.iter_mut().any(|it| wants(it)) {
            self.upstream.set_dialplan_events(true);
        }
    }
}

fn wants(session: &Session) -> bool {
    let may_read = session
        .user()
        .is_some_and(|it| it.read.includes(Classes::DIALPLAN));
    may_read && session.events.includes(Classes::DIALPLAN)
}
