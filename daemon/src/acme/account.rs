//! The node's account with the CA (RFC 8555, section 7.3).

use instant_acme::{Account, ExternalAccountKey, NewAccount};

use super::{
    acme_error::Failure,
    https::Https,
    on_disk,
    store::{self, Folder},
};
use crate::config;

/// The account that was kept, if there is one with this CA.
pub(super) async fn kept(
    settings: &config::Acme,
    folder: &Folder,
    https: &Https,
) -> Result<Option<Account>, Failure> {
    let (place, directory) = (folder.clone(), settings.directory.expose().to_owned());
    let Some(mut kept) = on_disk(move || place.account(&directory)).await? else {
        return Ok(None);
    };
    let credentials = serde_json::from_value(kept.credentials.clone());
    let credentials = credentials.map_err(instant_acme::Error::from)?;
    let builder = Account::builder_with_http(Box::new(https.clone()));
    let account = builder.from_credentials(credentials).await?;
    if kept.contact != settings.contact {
        let contact = contact(settings);
        let contact: Vec<_> = contact.iter().map(String::as_str).collect();
        account.update_contacts(&contact).await?;
        kept.contact.clone_from(&settings.contact);
        let folder = folder.clone();
        on_disk(move || folder.keep_account(&kept)).await?;
    }
    Ok(Some(account))
}

/// Another account, which is kept.
pub(super) async fn new(
    settings: &config::Acme,
    folder: &Folder,
    https: &Https,
) -> Result<Account, Failure> {
    let contact = contact(settings);
    let contact: Vec<_> = contact.iter().map(String::as_str).collect();
    let new = NewAccount {
        contact: &contact,
        terms_of_service_agreed: settings.terms_agreed,
        only_return_existing: false,
    };
    let builder = Account::builder_with_http(Box::new(https.clone()));
    // The settings' check has seen that it can be read.
    let key = settings.hmac_key();
    let binding = key.map(|key| ExternalAccountKey::new(settings.eab_kid.clone(), &key));
    let (account, credentials) = builder
        .create(
            &new,
            settings.directory.expose().to_owned(),
            binding.as_ref(),
        )
        .await?;
    let kept = store::Account {
        directory: settings.directory.expose().to_owned(),
        contact: settings.contact.clone(),
        credentials: serde_json::to_value(&credentials).map_err(instant_acme::Error::from)?,
    };
    let folder = folder.clone();
    on_disk(move || folder.keep_account(&kept)).await?;
    Ok(account)
}

fn contact(settings: &config::Acme) -> Vec<String> {
    let mail = settings.contact.iter().map(|mail| format!("mailto:{mail}"));
    mail.collect()
}
