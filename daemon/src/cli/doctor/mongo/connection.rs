//! PURE: the remedy for a failed connection to MongoDB.

use tidings_mongo::MongoError;

use super::{CHECK_LABEL, Finding};

/// Parts of error messages, with their remedy. The first match applies.
const ADVICE_BY_CAUSE: [(&[&str], &str); 9] = [
    (
        &["unsupported signature"],
        "give MongoDB a certificate from a CA with a supported key and signature",
    ),
    (
        &["UnknownIssuer", "BadSignature"],
        "name the CA of MongoDB's certificate in mongodb.uri: tlsCAFile=/path/to/ca.pem; the \
         system's CA certificates and SSL_CERT_FILE do not apply",
    ),
    (
        &["not valid for name", "NotValidForName"],
        "each server's certificate needs a subjectAltName for its host in mongodb.uri and in \
         rs.conf()",
    ),
    (
        &["invalid peer certificate"],
        "give MongoDB a current certificate that a separate CA has signed, and check this \
         machine's clock",
    ),
    (
        &["received fatal alert"],
        "if MongoDB requires a client certificate, check tlsCertificateKeyFile in mongodb.uri",
    ),
    (
        &[
            "end of file",
            "handshake eof",
            "reset by peer",
            "close_notify",
        ],
        "set tls=true in mongodb.uri if MongoDB uses TLS, and only then; add \
         tlsCertificateKeyFile if it requires a client certificate",
    ),
    (
        &["member of the replica set"],
        "set replicaSet in mongodb.uri to the name that rs.status() shows",
    ),
    (
        &["DNS resolution", "failed to lookup address"],
        "this machine must resolve the host names in mongodb.uri and in rs.conf()",
    ),
    (
        &["not the primary"],
        "check that rs.status() shows a primary, and that this machine can reach it",
    ),
];

const DEFAULT_ADVICE: &str = "check that MongoDB is running, that mongodb.uri is correct and that \
                              no firewall blocks it; mongodb.timeout limits the wait";

pub(super) fn connection_error_finding(error: &MongoError) -> Finding {
    let message = error.to_string();
    let advice = match error {
        MongoError::AccessDenied(_) => {
            "check the user name, password and authSource in mongodb.uri"
        }
        _ => ADVICE_BY_CAUSE
            .into_iter()
            .find(|(causes, _)| causes.iter().any(|cause| message.contains(cause)))
            .map_or(DEFAULT_ADVICE, |(_, advice)| advice),
    };
    Finding::problem(CHECK_LABEL, message).with_advice(advice)
}
