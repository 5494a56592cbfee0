//! Archives in the format of age (age-encryption.org/v1), which its own program opens too.

use std::io::Read;

use age::{Decryptor, Encryptor, IdentityFile, Recipient};
use pbx_crds::backups::BackupsSpec;

use crate::store::{StoreError, credentials};

/// Fails unless an archive can be encrypted to all of `recipients` together.
pub fn encryptor(recipients: &[String]) -> Result<Encryptor, StoreError> {
    let parse = |(at, text): (usize, &String)| -> Result<Box<dyn Recipient>, StoreError> {
        #[allow(deprecated, reason = "most keys are of this kind")]
        if let Ok(recipient) = text.parse::<age::x25519::Recipient>() {
            return Ok(Box::new(recipient));
        }
        // The text is not repeated: it may be the identity, pasted by mistake.
        match text.parse::<age::pq::Recipient>() {
            Ok(recipient) => Ok(Box::new(recipient)),
            Err(_) => Err(StoreError::Settings(format!(
                "backups.encryptTo[{at}] is no public key of age: write what `age-keygen -y` prints"
            ))),
        }
    };
    let parsed: Result<Vec<_>, _> = recipients.iter().enumerate().map(parse).collect();
    Encryptor::with_recipients(parsed?.iter().map(AsRef::as_ref)).map_err(|_| {
        StoreError::Settings(
            "backups.encryptTo mixes keys age1pq1... with others, which age forbids: use one kind"
                .into(),
        )
    })
}

/// The content of `encrypted`, by the identity that `spec` names for `startFrom`.
pub fn decrypt<R: Read>(
    spec: &BackupsSpec,
    encrypted: R,
) -> Result<impl Read + use<R>, StoreError> {
    let text = credentials::identities(spec)?;
    let identities = IdentityFile::from_buffer(text.as_bytes()).ok();
    let identities = identities.and_then(|file| file.into_identities().ok());
    let identities = identities.ok_or_else(|| {
        StoreError::Settings(
            "the age identity cannot be read: give the file that age-keygen wrote".into(),
        )
    })?;
    let identities = identities.iter().map(|it| &**it as &dyn age::Identity);
    let decrypted = Decryptor::new(encrypted).and_then(|it| it.decrypt(identities));
    decrypted.map_err(|error| match error {
        age::DecryptError::Io(error) => error.into(),
        age::DecryptError::NoMatchingKeys => StoreError::Settings(
            "it is encrypted to another key: give the age identity that belongs to it".into(),
        ),
        _ => StoreError::Settings("it is damaged: name another archive".into()),
    })
}
