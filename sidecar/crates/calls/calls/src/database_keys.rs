//! Moves the keys of `AstDB` that name a recovered channel to its new name. That may be another channel's old name, whose key has not moved yet.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use pbx_asterisk::ami_client::{Ami, AmiError};
use tokio::time::{Instant, sleep_until};

use crate::channels::Channels;
use crate::conferences::list;
use crate::dialplan::is_accepted;

/// How long a key stays under its old name too. A hangup handler that has begun with that name still needs it.
const OLD_KEY_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct DatabaseKeys {
    /// The keys that a takeover has written, each with the value that it had before.
    written: BTreeMap<String, Option<String>>,
    /// The old and the new name of each copied key, and when the old one goes.
    copied: VecDeque<(String, String, Instant)>,
}

impl DatabaseKeys {
    /// `old` is `family/key`. The names in its value change too.
    pub async fn copy(
        &mut self,
        ami: &Ami,
        channels: &Channels,
        old: &str,
    ) -> Result<(), AmiError> {
        let new = channels.renamed(old);
        let value = self.value_at_takeover(ami, old).await?;
        let before = self.value_at_takeover(ami, &new).await?;
        self.written.insert(new.clone(), before);
        write(ami, &new, value.map(|it| channels.renamed(&it)).as_deref()).await?;
        self.copied
            .push_back((old.into(), new, Instant::now() + OLD_KEY_TIME));
        Ok(())
    }

    /// Waits until [`Self::delete_old`] has anything to do.
    pub async fn due(&self) {
        match self.copied.front() {
            Some((_, _, at)) => sleep_until(*at).await,
            None => std::future::pending().await,
        }
    }

    /// Deletes the next key that was copied, unless it is another channel's by now. If a call has deleted it at its end, the copy goes too.
    pub async fn delete_old(&mut self, ami: &Ami, channels: &Channels) -> Result<(), AmiError> {
        if let Some((old, new, _)) = self.copied.pop_front()
            && !self.written.contains_key(&old)
            && !channels.is_any_named(&old)
            && !write(ami, &old, None).await?
            && !channels.is_any_named(&new)
        {
            write(ami, &new, None).await?;
        }
        Ok(())
    }

    async fn value_at_takeover(&self, ami: &Ami, key: &str) -> Result<Option<String>, AmiError> {
        if let Some(value) = self.written.get(key) {
            return Ok(value.clone());
        }
        let (family, key) = key.split_once('/').unwrap_or((key, ""));
        let rows = list(ami, "DBGet", &[("Family", family), ("Key", key)]).await?;
        let whole = rows
            .first()
            .filter(|it| it.has_run("", &["Val", "ActionID"]));
        Ok(whole.and_then(|it| it.get("Val")).map(Into::into))
    }
}

/// `None` deletes the key. Returns false if Asterisk refuses, as it does for a key that is not there.
async fn write(ami: &Ami, key: &str, value: Option<&str>) -> Result<bool, AmiError> {
    let (family, key) = key.split_once('/').unwrap_or((key, ""));
    let response = match value {
        Some(value) => {
            ami.action("DBPut", &[("Family", family), ("Key", key), ("Val", value)])
                .await
        }
        None => {
            ami.action("DBDel", &[("Family", family), ("Key", key)])
                .await
        }
    };
    is_accepted(response)
}
