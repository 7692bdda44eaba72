use mongodb::bson::oid::ObjectId;
use mongodb::bson::{DateTime, Document, RawDocumentBuf, doc};
use proptest::prelude::{any, prop_assert_eq, proptest};

use super::*;

/// `PLAINTEXT_SESSION` encrypted with `SECRET` by connect-mongo 6.0.0 and kruptein 3.0.8.
const KRUPTEIN_CIPHERTEXT: &str = "MIIB7gSBlFVKZkV6Q2dMNWRoQ1JiMjBWWWFXeFhZT0FoQno3TUlML3krMVlrbkQxZ0pQVzFJMVNVemhTSjl3aDYzcUROaEE0QzBOYTdsVm1laWdXbVozM3RxT2hjOTZtSnlDcHlodDByWXpMcnhYd2l6SkU2U0FuMDJtbkZObUdEaEFsczdlbmpMdzlUTVl4Qm5QVUFaeWlCTysEWDg1eW5WSEFFQTd4L3BLOFU3TXM4MVVJakRiQnh2aHlBTW1VZ29JTkw5TlNFM0dTZHFnN0FWRkQvMU9rc2dSL0dJL1N5RGNIQVdHQmlkN1p6VUlFQjBRPT0EDDZYUwhf66LtbN4gYgSBgGD8uqweQGS+TalcuWUDaVE07+l13pPZs+qsfj5hUHdE5Jg+6kvWPwQPeaiYKfT2u7qP5L0qGPQDcTffDcvkBPt61T2sV0TIcW9BQZbP3VZnEJg1TlUBi9c9nvB5A0sjQDLUqk0xW0chtk6ZwomSV2iyQJ01apoQkIuPrJopq63LBBDJTIfREiZYehnMmQ3uqKJpBFgrVjVXaDFmMXhoKzlYVi83SnlxRitNa0xOYXFocHowczYwd0d2MUFEZ2VTQklqaERrdnpnc1BNYmpoZ0F4NmlEKzhpWC9hOFZCN05NeHRzblQ0QkdHQT09";

/// `PLAINTEXT_SESSION` encrypted with `SECRET` by connect-mongo's Web Crypto adapter.
const WEB_CRYPTO_CIPHERTEXT: &str = "veZseh29ij73TnVlUcSq+8NgoJW7u7+TVsPoi1XLL+Nw6EOBhS7vXEPdwITricRgXr4mu8gtzK5ZlkUhkLoI3Fl/CR++XUix0LClsGf/QeAeUBZI348WjY+wkcyKpuRoJE9/xXWNyrD2VG2I7v9R0aZs/w+DfcrAfg==";

/// `PLAINTEXT_SESSION` encrypted by kruptein 3.1.1, 3.1.3 and 3.4.0, which require a more complex
/// secret.
const NEWER_KRUPTEIN_CIPHERTEXTS: [&str; 3] = [
    "MIIB7gSBlDRnV0xPQmp1am4wNmQ1ZjFQdkxmejZhOE1XSkc0S2hjeTFLOUJiZTZWMlJNQ2xEU3Y0ZXltWFFPRnAvYnd1eGtqTG1HUXEyWlBUY0Zsb3Yrb0VVdVRDNmFMZTZneTdXbWkzV25Zb2dSSWZTcXkyaXRGdG80eVBiZmc2SG1RVlowL05QQVJjaGl0VWdLZlIwbEYrcjYEWG42dlYwc0VKTFVudldtQzdXMks3WUdOYUhiN1BaSk5qU0U3Z3JKM2lBdWZmUjdRcUVmbDZnTURvbUZzU3BBOFBZS0d6VFJCWjViWGg4OS9UV3JwaWZnPT0EDLr+/XsGfJEpdtb1DgSBgA9I00SdsFpk1u7pcaRGy6w9VV4rLh1AGoAVyfFO1MesMwrNN3FcI2XTNac3PCiplvusT2n4rIQFoIkH3z4aVBbx2XBGxZu0Fn6xgvFInxmpLpFFf2RAtAspJN1J1r3WVl5doCy5kjWU7MPeVMMieSZCenEpn+bMfbtrHC7/oxrTBBDFpTGaV/uAoVWDWU4L5oqCBFhmQy9aMVNGQkc0b1lXd1F4dFVFVnRHbVg0Mi9iTXNkMmI5Ti9PdXVkZ3B2Z2drb0JWaUh2cEFYaDZtNU5tYlFIbGw0ejFXMTZPdTlQRGpyTU1oeStLUT09",
    "MIIB7gSBlGQ3UnM4UVo3U0hmaWlGd2Y3VUF1VHBDK1d1ZUthQ2ZUcm56SU5rd09meWEzenU2RlpmdEt1elVsZDVSclVZdE15OXpvTW1VV0djallDczlTRklSNTk0Vm00Zk5wME8yK1VCL0pWdVVLSjQxY2lhVkYrNGh0Q3BHbndlczRlMDNjV0ZFeGM1L3BJZnJzNHNvSnFMTXEEWDBOTmVUUjJsT3k3bnY3TnVuUGFBSUVaTzR5OUVucUhtWmdRcE9NYS9BU28ybVJrcklLbmxRNzBjdVlkQ1p4YlRyRXVCNXdkT2tWcWxWeDR3QmFtNDV3PT0EDJTPYW7pNZfURTIeDwSBgHrssFQO3CAIpvTgJcAlPtAmCzcwlzlymu/zUz30t2XWDe67RstC2y7Ccb6hsj3UkmPCVqfJLU4///i4LyRHvzcxwoQqcaFq6cU+keRgpmbugo85+7L1jvw2gDNDmeFpkE0GHUpyG/uVUurk7pQgGHyIxVLlpRtQUpNWbYmJBR5dBBAK/3th0Eiuao+zew5/fx+uBFhMYUw4WGpRWmhxR2JMM0hrd3JWb3lGbWFHejRQZnVzR21QSEZDemQ4c3A1WjRTTGpUa1U0VGpPSCtBeXpRVkxpcjlmUHZsNGQwbnFBUlBVUnV1MWJEdz09",
    "MIIBtwSBiZkgkHL8a9EZ//RG3vSzuJyTgMuJ2D0wDUvi43JgLrk1P87NAiu6xwax+a2pP4O8eKfFO8Ie4CyGVx41K0tRwZtI/u/oa1gTv2DtjmbjCRn9mX669HGEOsyR2erWN0yLMab6bLAirsKKXs9O/BfTRKPYaxQ/QC8WOiikfGB1dfLIkFwuY2VfDlYVBEDU6gKdbXlOrJKva079wkvdfr+Og+fOcvrA7zGujV1spXzMPm90qapl1OwhqVoTB4UCV+c22S1cOmdlAba0Te1UBBDkIdGHNqxWgjg3CtfMXpSUBIGAo145bz9dPMC894tdkMdVLG902Nf0c+wVSJEZyWQsS3FIlRnLJkZv0QmEIGbTQLCppWJ8HqsjO8X5EaphaGkbJUwNdOYr+Muzanedw5dhLwIap35+2Lk+pEbjylfTYkUfWR7Gkem5GFHswGbmZomU6tWLE8E3FODInSOxCFpkTwwEEJ93wu8Hp+gAmV9OICxkN7MEQCJcuXWv82oc7z2ACRMqYmYv8TM+iyf1/BVilc1vBAwVmOCtEdZFpBl10PlwcDlcNtXo8CPjknkt/3HPRTFceZw=",
];

const NEWER_KRUPTEIN_SECRET: &str = "Squirrel-Squirrel-42!";

const SECRET: &str = "squirrel squirrel";

/// A session of alice as `express-session` writes it.
const PLAINTEXT_SESSION: &str = r#"{"cookie":{"originalMaxAge":null,"expires":null,"httpOnly":true,"path":"/"},"userId":"alice"}"#;

fn session_format(user_field: &str, secret: Option<&str>) -> SessionFormat {
    SessionFormat {
        user_field_path: FieldPath::parse(user_field).unwrap(),
        document_id_template: DocumentIdTemplate::parse("{sid}").unwrap(),
        cipher: secret.map(Cipher::new),
    }
}

fn parse_document(
    format: &SessionFormat,
    document: &Document,
) -> Result<StoredSession, MalformedSession> {
    format.parse(&RawDocumentBuf::try_from(document).unwrap())
}

fn extract_user(user_field: &str, session: Document) -> Result<Option<String>, MalformedSession> {
    let format = session_format(user_field, None);
    let text = serde_json::to_string(&session).unwrap();
    let as_text = parse_document(&format, &doc! { "_id": "s", "session": text });
    let as_document = parse_document(&format, &doc! { "_id": "s", "session": session });
    let user = |read: Result<StoredSession, _>| read.map(|read| read.user);
    let (as_text, as_document) = (user(as_text), user(as_document));
    assert_eq!(
        as_text, as_document,
        "JSON string and sub-document yield the same user"
    );
    as_document
}

#[test]
fn extracts_user_id_from_json_text_and_bson_subdocument() {
    let id = ObjectId::parse_str("64b7f0a1c2d3e4f5a6b7c8d9").unwrap();
    for (path, session, expected) in [
        (
            "userId",
            doc! { "cookie": {}, "userId": "alice" },
            Some("alice"),
        ),
        (
            "passport.user",
            doc! { "passport": { "user": "bob" } },
            Some("bob"),
        ),
        ("userId", doc! { "userId": 42 }, Some("42")),
        (
            "userId",
            doc! { "userId": 42_i64 << 33 },
            Some("360777252864"),
        ),
        (
            "userId",
            doc! { "userId": id },
            Some("64b7f0a1c2d3e4f5a6b7c8d9"),
        ),
        ("userId", doc! { "cookie": {} }, None),
        ("userId", doc! { "userId": null }, None),
        ("userId", doc! { "userId": "" }, None),
        ("passport.user", doc! { "passport": {} }, None),
        ("passport.user", doc! { "passport": "text" }, None),
    ] {
        let debug = session.to_string();
        assert_eq!(
            extract_user(path, session),
            Ok(expected.map(str::to_owned)),
            "{debug}"
        );
    }
    for session in [
        doc! { "userId": true },
        doc! { "userId": ["a"] },
        doc! { "userId": 1.5 },
    ] {
        let debug = session.to_string();
        assert_eq!(
            extract_user("userId", session),
            Err(MalformedSession::InvalidUserId),
            "{debug}"
        );
    }
}

/// Other session fields may hold values that Rust cannot represent, such as a lone surrogate from a
/// truncated string, which `JSON.stringify` escapes since ECMAScript 2019.
#[test]
fn unrelated_session_fields_are_ignored() {
    let deep = "[".repeat(500) + &"]".repeat(500);
    for beside in [r#""cut \ud83d""#, r#"{"\ud83d":1}"#, "1e999", &deep] {
        let session =
            format!(r#"{{"draft":{beside},"\udc00":0,"passport":{{"x":{beside},"user":"ann"}}}}"#);
        let read = parse_document(
            &session_format("passport.user", None),
            &doc! { "session": &session },
        );
        assert_eq!(read.unwrap().user.as_deref(), Some("ann"), "{beside:.20}");
    }
    // A user id with a lone surrogate is rejected, so that two truncated ids cannot collide.
    let cut = doc! { "session": r#"{"userId":"ann\ud83d"}"# };
    assert_eq!(
        parse_document(&session_format("userId", None), &cut),
        Err(MalformedSession::InvalidUserId)
    );
}

#[test]
fn reads_both_encrypted_formats_and_plaintext() {
    let format = session_format("userId", Some(SECRET));
    for text in [
        KRUPTEIN_CIPHERTEXT,
        WEB_CRYPTO_CIPHERTEXT,
        PLAINTEXT_SESSION,
    ] {
        let read = parse_document(&format, &doc! { "_id": "s", "session": text });
        assert_eq!(read.unwrap().user.as_deref(), Some("alice"), "{text}");
    }
}

#[test]
fn decrypts_all_kruptein_versions() {
    let format = session_format("userId", Some(NEWER_KRUPTEIN_SECRET));
    for text in NEWER_KRUPTEIN_CIPHERTEXTS {
        let read = parse_document(&format, &doc! { "session": text });
        assert_eq!(read.unwrap().user.as_deref(), Some("alice"), "{text}");
    }
}

#[test]
fn tampering_or_wrong_secret_fails_decryption() {
    let other = session_format("userId", Some("another secret"));
    let format = session_format("userId", Some(SECRET));
    for text in [KRUPTEIN_CIPHERTEXT, WEB_CRYPTO_CIPHERTEXT] {
        let document = doc! { "_id": "s", "session": text };
        assert_eq!(
            parse_document(&other, &document),
            Err(MalformedSession::DecryptionFailed)
        );
        let mut changed = text.to_owned().into_bytes();
        let middle = changed.len() / 2;
        changed[middle] ^= 1;
        let changed = String::from_utf8(changed).unwrap();
        let document = doc! { "_id": "s", "session": changed };
        assert_eq!(
            parse_document(&format, &document),
            Err(MalformedSession::DecryptionFailed)
        );
    }
    assert_eq!(format!("{:?}", Cipher::new(SECRET)), "Cipher(***)");
}

#[test]
fn reports_which_part_is_malformed() {
    let format = session_format("userId", None);
    for (document, expected) in [
        (doc! { "_id": "s" }, MalformedSession::InvalidSessionField),
        (doc! { "session": 5 }, MalformedSession::InvalidSessionField),
        (doc! { "session": "{" }, MalformedSession::InvalidJson),
        (
            doc! { "session": KRUPTEIN_CIPHERTEXT },
            MalformedSession::InvalidJson,
        ),
        // connect-mongo 3 JSON-encoded the ciphertext.
        (
            doc! { "session": "\"c2VjcmV0\"" },
            MalformedSession::InvalidJson,
        ),
        (doc! { "session": "5" }, MalformedSession::InvalidJson),
        (
            doc! { "session": "{}", "expires": "soon" },
            MalformedSession::InvalidExpiry,
        ),
    ] {
        assert_eq!(
            parse_document(&format, &document),
            Err(expected),
            "{document}"
        );
    }
}

#[test]
fn reads_expiry_and_content_hash() {
    let format = session_format("userId", None);
    let at = DateTime::from_millis(1_700_000_000_123);
    let one = parse_document(&format, &doc! { "session": "{}", "expires": at }).unwrap();
    assert_eq!(one.expires_ms, 1_700_000_000_123);
    let two = parse_document(&format, &doc! { "session": "{}" }).unwrap();
    assert_eq!(two.expires_ms, u64::MAX);
    assert_eq!(one.content_hash, two.content_hash);
    let three = parse_document(&format, &doc! { "session": "{ }" }).unwrap();
    assert_ne!(one.content_hash, three.content_hash);
}

#[test]
fn document_id_is_derived_from_session_id() {
    let sha = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    for (form, expected) in [
        ("{sid}", "abc"),
        ("sess:{sid}", "sess:abc"),
        ("{sha256}", sha),
    ] {
        let id = DocumentIdTemplate::parse(form).unwrap();
        assert_eq!(
            (id.document_id_for("abc").as_str(), id.to_string().as_str()),
            (expected, form)
        );
    }
    for form in ["", "sess", "{sid}{sid}", "{sid}{sha256}", "{id}", "{{sid}}"] {
        assert_eq!(
            DocumentIdTemplate::parse(form),
            Err(FormatError::InvalidIdTemplate),
            "{form}"
        );
    }
    for path in ["", ".", "a.", "a..b"] {
        assert_eq!(
            FieldPath::parse(path),
            Err(FormatError::InvalidFieldPath),
            "{path}"
        );
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>, text: String) {
        let cipher = Cipher::new(SECRET);
        let _ = cipher.decrypt(&text);
        if let Ok(document) = RawDocument::from_bytes(&bytes) {
            let _ = session_format("a.b", None).parse(document);
        }
    }

    #[test]
    fn sid_round_trips_through_unhashed_id(before in "[a-z:]{0,8}", sid in any::<String>()) {
        let id = DocumentIdTemplate::parse(&format!("{before}{{sid}}")).unwrap();
        let made = id.document_id_for(&sid);
        prop_assert_eq!(id.extract_session_id(&made), Some(sid.as_str()));
    }
}
