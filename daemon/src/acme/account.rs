//! The node's ACME account (RFC 8555, section 7.3).

use instant_acme::{Account, ExternalAccountKey, NewAccount};
use tidings_config as config;

use super::{
    acme_error::AcmeError,
    https::HttpsClient,
    run_blocking_io,
    store::{self, AcmeStore},
};

/// Loads the stored account for the configured CA, if any, and updates its contacts if they
/// changed.
pub(super) async fn load_account(
    settings: &config::AcmeSettings,
    store: &AcmeStore,
    https: &HttpsClient,
) -> Result<Option<Account>, AcmeError> {
    let (reader, directory) = (store.clone(), settings.directory.expose().to_owned());
    let Some(mut stored_account) = run_blocking_io(move || reader.load_account(&directory)).await?
    else {
        return Ok(None);
    };
    let credentials = serde_json::from_value(stored_account.credentials.clone());
    let credentials = credentials.map_err(instant_acme::Error::from)?;
    let builder = Account::builder_with_http(Box::new(https.clone()));
    let account = builder.from_credentials(credentials).await?;
    if stored_account.contact_emails != settings.contact {
        let contact = contact_uris(settings);
        let contact: Vec<_> = contact.iter().map(String::as_str).collect();
        account.update_contacts(&contact).await?;
        stored_account.contact_emails.clone_from(&settings.contact);
        let store = store.clone();
        run_blocking_io(move || store.save_account(&stored_account)).await?;
    }
    Ok(Some(account))
}

/// Creates an account with the CA and persists it.
pub(super) async fn create_account(
    settings: &config::AcmeSettings,
    store: &AcmeStore,
    https: &HttpsClient,
) -> Result<Account, AcmeError> {
    let contact = contact_uris(settings);
    let contact: Vec<_> = contact.iter().map(String::as_str).collect();
    let new_account = NewAccount {
        contact: &contact,
        terms_of_service_agreed: settings.terms_agreed,
        only_return_existing: false,
    };
    let builder = Account::builder_with_http(Box::new(https.clone()));
    // Configuration validation has ensured that the key decodes.
    let key = settings.decode_hmac_key();
    let binding = key.map(|key| ExternalAccountKey::new(settings.eab_kid.clone(), &key));
    let (account, credentials) = builder
        .create(
            &new_account,
            settings.directory.expose().to_owned(),
            binding.as_ref(),
        )
        .await?;
    let stored = store::StoredAccount {
        directory_url: settings.directory.expose().to_owned(),
        contact_emails: settings.contact.clone(),
        credentials: serde_json::to_value(&credentials).map_err(instant_acme::Error::from)?,
    };
    let store = store.clone();
    run_blocking_io(move || store.save_account(&stored)).await?;
    Ok(account)
}

fn contact_uris(settings: &config::AcmeSettings) -> Vec<String> {
    let mail = settings.contact.iter().map(|mail| format!("mailto:{mail}"));
    mail.collect()
}
