//! Moves the keys of `AstDB` that name a recovered channel to its new name. That may be another channel's old name, whose key has not moved yet.

use std::collections::BTreeMap;

use pbx_asterisk::ami_client::{Ami, AmiError};

use crate::channels::Channels;
use crate::conferences::list;
use crate::dialplan::is_accepted;

/// The keys that a takeover has written, each with the value that it had before.
#[derive(Default)]
pub struct DatabaseKeys(BTreeMap<String, Option<String>>);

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
        self.0.insert(new.clone(), before);
        write(ami, &new, value.map(|it| channels.renamed(&it)).as_deref()).await
    }

    /// Deletes a key that was copied, unless it is another channel's by now.
    pub async fn delete(&self, ami: &Ami, channels: &Channels, old: &str) -> Result<(), AmiError> {
        if !self.0.contains_key(old) && !channels.is_any_named(old) {
            write(ami, old, None).await?;
        }
        Ok(())
    }

    async fn value_at_takeover(&self, ami: &Ami, key: &str) -> Result<Option<String>, AmiError> {
        if let Some(value) = self.0.get(key) {
            return Ok(value.clone());
        }
        let (family, key) = key.split_once('/').unwrap_or((key, ""));
        let rows = list(ami, "DBGet", &[("Family", family), ("Key", key)]).await?;
        Ok(rows.first().and_then(|it| it.only("Val")).map(Into::into))
    }
}

/// `None` deletes the key.
async fn write(ami: &Ami, key: &str, value: Option<&str>) -> Result<(), AmiError> {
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
    is_accepted(response).map(drop)
}
