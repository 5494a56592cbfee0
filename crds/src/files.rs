//! `spec.asterisk.config`: where Asterisk's files come from. A ConfigMap's keys hold no folders, so an entry can be given a path.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Where Asterisk's files come from. They lie over the image's own /etc/asterisk; a file of the same name replaces the image's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.configMap) || (has(self.secrets) && self.secrets.size() > 0) || (has(self.sources) && self.sources.size() > 0)")
        .message("no configuration: set configMap to the name of a ConfigMap with Asterisk's files (or list secrets or sources)")
)]
pub struct ConfigSource {
    /// Name of a ConfigMap whose entries are files such as pjsip.conf and extensions.conf. A change is tried by a standby first, and rolls
    /// no pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub config_map: Option<String>,
    /// Names of Secrets whose entries are files, for parts with passwords; the last one wins over the others and over the ConfigMap. A key such as PHONE_101 is also a value:
    /// write `password = $(PBXHA_PHONE_101)` in any file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(min = 1, max = 253)))]
    pub secrets: Vec<String>,
    /// Further ConfigMaps and Secrets, whose files may lie in folders below /etc/asterisk, for includes such as `pjsip.d/*.conf`. The last
    /// one wins over the others, and over configMap and secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub sources: Vec<FileSource>,
}

impl ConfigSource {
    /// All ConfigMaps and Secrets, each with a name for its place in the spec. A later one's file wins.
    pub fn layers(&self) -> Vec<(String, FileSource)> {
        let source = |map: Option<&String>, secret: Option<&String>| FileSource {
            config_map: map.cloned(),
            secret: secret.cloned(),
            ..FileSource::default()
        };
        let first = self.config_map.iter();
        let first = first.map(|name| ("config".to_owned(), source(Some(name), None)));
        let secrets = self.secrets.iter().enumerate();
        let secrets =
            secrets.map(|(index, name)| (format!("secret-{index}"), source(None, Some(name))));
        let further = self.sources.iter().enumerate();
        let further = further.map(|(index, source)| (format!("source-{index}"), source.clone()));
        first.chain(secrets).chain(further).collect()
    }
}

/// A ConfigMap or a Secret, and where its entries lie below /etc/asterisk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.configMap) != has(self.secret)")
        .message("a source is one ConfigMap or one Secret: set either configMap or secret, and list the other one as a source of its own"),
    validation = Rule::new("!has(self.folder) || !self.folder.matches('^/|/$|//|^[.][.]|/[.][.]')")
        .message("folder is a path below /etc/asterisk: write it without '/' at its ends and without '..', such as pjsip.d"),
    validation = Rule::new("!has(self.items) || !self.items.exists(item, item.path.matches('^/|/$|//|^[.][.]|/[.][.]'))")
        .message("the path of an item is a file below /etc/asterisk: write it without '/' at its ends and without '..', such as pjsip.d/trunk.conf"),
    validation = Rule::new("!has(self.folder) || self.folder.split('/').size() <= 4")
        .message("folder is more than 4 folders deep: use fewer"),
    validation = Rule::new("!has(self.items) || self.items.all(item, item.path.split('/').size() + (has(self.folder) ? self.folder.split('/').size() : 0) <= 5)")
        .message("a file lies more than 4 folders below /etc/asterisk: use fewer")
)]
pub struct FileSource {
    /// Name of a ConfigMap; this or secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub config_map: Option<String>,
    /// Name of a Secret; this or configMap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub secret: Option<String>,
    /// Folder below /etc/asterisk for these files, such as pjsip.d. Default: /etc/asterisk itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 200))]
    pub folder: Option<String>,
    /// Which entries are files, and where, as in a volume of Kubernetes; others are left out. Default: all of them, each under its own name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100))]
    pub items: Vec<FileItem>,
}

/// One entry, and its file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileItem {
    /// Name of the entry.
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
    /// The file below /etc/asterisk, or below folder where that is set, such as pjsip.d/trunk.conf.
    #[schemars(length(min = 1, max = 200))]
    pub path: String,
}

impl ConfigSource {
    /// Whether no file is asked for at all.
    pub fn is_empty(&self) -> bool {
        self.config_map.is_none() && self.secrets.is_empty() && self.sources.is_empty()
    }

    /// The ConfigMaps, in their order, each with the entries that it must have.
    pub fn config_maps(&self) -> impl Iterator<Item = (&str, &[FileItem])> {
        let first = self
            .config_map
            .as_deref()
            .map(|name| (name, <&[FileItem]>::default()));
        let further = self.sources.iter().filter_map(|source| {
            let name = source.config_map.as_deref()?;
            Some((name, &source.items[..]))
        });
        first.into_iter().chain(further)
    }
}

/// The end of a refusal's message: the entry in the resource that would supply the file `included` (`pjsip.d/trunk.conf`). `None` where it
/// lies in no folder below /etc/asterisk, and so needs nothing but an entry of its name.
pub fn how_to_place(included: &str) -> Option<String> {
    let below = included.strip_prefix("/etc/asterisk/").unwrap_or(included);
    let (folder, _) = below.rsplit_once('/')?;
    if folder.is_empty() || folder.starts_with('/') || folder.split('/').any(|part| part == "..") {
        return None;
    }
    Some(format!(
        "put the files of {folder}/ into a ConfigMap of their own, and add `{{configMap: ITS-NAME, folder: {folder}}}` to spec.asterisk.config.sources"
    ))
}

/// Tells whether a mounted folder has the entries of a ConfigMap. Each file counts with the last part of its path, in any order.
pub fn digest<'a>(files: impl Iterator<Item = (&'a str, &'a [u8])>) -> String {
    let of_file = |(path, content): (&str, &[u8])| {
        let name = path.rsplit('/').next().unwrap_or(path);
        Sha256::new()
            .chain_update(name)
            .chain_update("/")
            .chain_update(content)
            .finalize()
    };
    let mut digests: Vec<_> = files.map(of_file).collect();
    digests.sort_unstable();
    data_encoding::HEXLOWER.encode(&Sha256::digest(digests.concat())[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_without_sources_round_trips_unchanged() {
        let yaml = "configMap: a\nsecrets:\n- s\n- t\n";
        let config: ConfigSource = serde_yaml::from_str(yaml).unwrap();
        assert_eq!(serde_yaml::to_string(&config).unwrap(), yaml);
        let maps: Vec<_> = config.config_maps().collect();
        assert_eq!(maps, [("a", <&[FileItem]>::default())]);
    }

    #[test]
    fn included_folder_is_rejected_with_a_remedy() {
        for included in [
            "pjsip.d/*.conf",
            "/etc/asterisk/pjsip.d/trunk.conf",
            "pjsip.d/trunk.conf",
        ] {
            let output = how_to_place(included).unwrap();
            assert!(output.contains("folder: pjsip.d}"), "{included}: {output}");
        }
        for elsewhere in [
            "trunk.conf",
            "/etc/asterisk/trunk.conf",
            "/opt/pbx/trunk.conf",
            "../trunk.conf",
        ] {
            assert_eq!(how_to_place(elsewhere), None, "{elsewhere}");
        }
    }
}
