//! Reads what only the sidecar may know: from a mounted Secret in a pod, from files on a server.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use pbx_crds::backups::{
    ACCESS_KEY_ENTRY, BackupsSpec, CA_ENTRY, IDENTITY_ENTRY, S3Files, S3Spec, SECRET_KEY_ENTRY,
    SECRET_MOUNTS, SESSION_TOKEN_ENTRY,
};
use rusty_s3::Credentials;

use crate::store::StoreError;

/// What a client of S3 needs.
pub struct Access {
    pub credentials: Credentials,
    /// In PEM. `None`: the public authorities.
    pub authorities: Option<String>,
}

pub fn read(spec: &BackupsSpec, s3: &S3Spec) -> Result<Access, StoreError> {
    if let Some(secret) = &spec.secret_name {
        let folder = secret_folder(secret)?;
        let place = format!("the Secret {secret}");
        return Ok(Access {
            credentials: credentials(&place, |name| optional(&folder.join(name)))?,
            authorities: optional(&folder.join(CA_ENTRY))?,
        });
    }
    let (files, place) = (
        files_of(s3)?,
        s3.credentials_file.clone().unwrap_or_default(),
    );
    Ok(Access {
        credentials: credentials(&place.display().to_string(), |name| {
            Ok(value_in(&files.credentials, name))
        })?,
        authorities: files.authorities,
    })
}

/// What the files of a server's section hold.
pub fn files_of(s3: &S3Spec) -> Result<S3Files, StoreError> {
    if let Some(copied) = &s3.copied_files {
        return Ok(copied.clone());
    }
    let file = s3.credentials_file.as_deref();
    let file = file.ok_or_else(|| StoreError::Settings("backups.s3 has no credentials".into()))?;
    Ok(S3Files {
        credentials: required(file)?,
        authorities: s3.ca_file.as_deref().map(required).transpose()?,
    })
}

/// The text of the age identities for `startFrom`.
pub fn identities(spec: &BackupsSpec) -> Result<String, StoreError> {
    let start = spec.start_from.as_ref();
    let found = match (
        &spec.secret_name,
        start.and_then(|it| it.identity_file.as_ref()),
    ) {
        (Some(secret), _) => optional(&secret_folder(secret)?.join(IDENTITY_ENTRY))?,
        (None, Some(file)) => Some(required(file)?),
        (None, None) => None,
    };
    found.ok_or_else(|| {
        StoreError::Settings(format!(
            "it is encrypted: put its age identity into the entry {IDENTITY_ENTRY} of the Secret of backups.secretName; on servers name it in backups.startFrom.identityFile"
        ))
    })
}

/// A pod learns of a new name at once, but gets the volume only when it is replaced.
pub fn check_mounted(folder: &Path, kind: &str, name: &str) -> Result<(), StoreError> {
    if folder.is_dir() {
        return Ok(());
    }
    Err(StoreError::Settings(format!(
        "this pod is older than the setting, and lacks the {kind} {name}: let the rollout replace it"
    )))
}

fn secret_folder(secret: &str) -> Result<PathBuf, StoreError> {
    let folder = Path::new(SECRET_MOUNTS).join(secret);
    check_mounted(&folder, "Secret", secret).map(|()| folder)
}

fn credentials(
    place: &str,
    lookup: impl Fn(&str) -> Result<Option<String>, StoreError>,
) -> Result<Credentials, StoreError> {
    let get = |name| {
        let value = lookup(name)?.map(|value| value.trim().to_owned());
        Ok::<_, StoreError>(value.filter(|value| !value.is_empty()))
    };
    let (Some(key), Some(secret)) = (get(ACCESS_KEY_ENTRY)?, get(SECRET_KEY_ENTRY)?) else {
        return Err(StoreError::Settings(format!(
            "{place} is missing, or lacks {ACCESS_KEY_ENTRY} or {SECRET_KEY_ENTRY}: give it both"
        )));
    };
    Ok(match get(SESSION_TOKEN_ENTRY)? {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

/// Reads a shell's assignments, and the first profile of AWS's own file, whose names are in lower case.
fn value_in(text: &str, name: &str) -> Option<String> {
    let text = text.replace('\r', "\n");
    let mut first_profile = text.split("\n[").filter(|part| part.contains('='));
    first_profile.next()?.lines().find_map(|line| {
        let (key, value) = line.trim().trim_start_matches("export ").split_once('=')?;
        let value = value.trim();
        let value = match value.chars().next()? {
            quote @ ('"' | '\'') => value[1..].split(quote).next()?,
            _ => value.split(" #").next()?,
        };
        key.trim().eq_ignore_ascii_case(name).then(|| value.into())
    })
}

fn required(path: &Path) -> Result<String, StoreError> {
    let missing = || StoreError::Settings(format!("there is no file {}: make it", path.display()));
    optional(path)?.ok_or_else(missing)
}

fn optional(path: &Path) -> Result<Option<String>, StoreError> {
    match pbx_support::text::read(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::InvalidData => Err(StoreError::Settings(format!(
            "{} is not UTF-8: save it in that encoding",
            path.display()
        ))),
        Err(error) => Err(StoreError::Settings(format!(
            "cannot read {}: {error}; give it the owner, group and mode of the heartbeat key",
            path.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_in_the_usual_forms() {
        for text in [
            "\u{feff}AWS_ACCESS_KEY_ID=key\r\nAWS_SECRET_ACCESS_KEY=a/b=\r\n",
            "# AWS_ACCESS_KEY_ID=old\nexport AWS_ACCESS_KEY_ID='key'\nexport AWS_SECRET_ACCESS_KEY=\"a/b=\"",
            "AWS_ACCESS_KEY_ID=key # of May\nAWS_SECRET_ACCESS_KEY='a/b=' # likewise",
            "AWS_ACCESS_KEY_ID=key\rAWS_SECRET_ACCESS_KEY=a/b=\r",
            "[default]\naws_access_key_id = key\naws_secret_access_key = a/b=\n[other]\naws_session_token = x",
        ] {
            let text = pbx_support::text::decode(text.as_bytes()).unwrap();
            let read = credentials("the file", |name| Ok(value_in(&text, name))).unwrap();
            assert_eq!(
                (read.key(), read.secret(), read.token()),
                ("key", "a/b=", None)
            );
        }
        let half = credentials("the file", |name| {
            Ok(value_in("AWS_ACCESS_KEY_ID=key", name))
        });
        assert!(
            half.unwrap_err()
                .to_string()
                .starts_with("the file is missing, or lacks")
        );
    }
}
