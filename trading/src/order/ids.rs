//! PURE: order ids, and how they appear in a broker's client ids.

use uuid::{Builder, Uuid, Version};

/// Returns an id for an order that has none. Its UUID version differs from that of Alpaca's ids.
pub(crate) fn generate_order_id(random: u128) -> String {
    Builder::from_custom_bytes(random.to_be_bytes())
        .into_uuid()
        .to_string()
}

/// Returns whether a client id looks like those that Alpaca gives to exits and to its app's orders.
pub(crate) fn may_be_assigned_by_broker(client_id: &str) -> bool {
    Uuid::try_parse(client_id).is_ok_and(|id| id.get_version() == Some(Version::Random))
}

/// Returns the id of the order or exit that would have this client id, if any could.
pub(crate) fn parse_client_id(client_id: &str) -> Option<String> {
    let (id, rest) = client_id.split_once('/').unwrap_or((client_id, ""));
    let exit = rest.trim_start_matches(|it: char| it.is_ascii_digit());
    let is_valid = !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_graphic());
    (is_valid && ["", ".profit", ".loss"].contains(&exit)).then(|| format!("{id}{exit}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_id_never_looks_like_alpacas() {
        let alpacas = Builder::from_random_bytes([7; 16]).into_uuid();
        assert!(may_be_assigned_by_broker(&alpacas.to_string()));
        assert!(!may_be_assigned_by_broker(&generate_order_id(
            alpacas.as_u128()
        )));
    }

    #[test]
    fn client_id_names_its_order() {
        for (client_id, id) in [
            ("a/12", Some("a")),
            ("a/2.loss", Some("a.loss")),
            ("a/b", None),
            ("", None),
        ] {
            assert_eq!(parse_client_id(client_id).as_deref(), id);
        }
    }
}
