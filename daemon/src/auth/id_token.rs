//! Verifies the signed tokens of people and of workloads. A person's is an ID token (OpenID Connect
//! Core, section 3.1.3.7).

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, Validation, signature};
use ring::signature::{self as ring_signature, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(Verifier(*algorithm, key.clone()))),
    key_utils: KeyUtils::new_unimplemented(),
};

struct Verifier(Algorithm, DecodingKey);

impl JwtVerifier for Verifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl signature::Verifier<Vec<u8>> for Verifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let verified = match (self.0, self.1.kind()) {
            (Algorithm::RS256, DecodingKeyKind::RsaModulusExponent { n, e }) => {
                // Some providers encode the modulus with a sign byte, which ring refuses.
                let key = RsaPublicKeyComponents { n: n.strip_prefix(&[0]).unwrap_or(n), e };
                key.verify(&ring_signature::RSA_PKCS1_2048_8192_SHA256, message, signature)
            }
            (Algorithm::ES256, DecodingKeyKind::SecretOrDer(point)) => {
                let key = UnparsedPublicKey::new(&ring_signature::ECDSA_P256_SHA256_FIXED, point);
                key.verify(message, signature)
            }
            _ => Err(ring::error::Unspecified),
        };
        verified.map_err(|_| signature::Error::new())
    }
}

pub struct Expected<'a> {
    pub issuer: &'a str,
    pub client_id: &'a str,
    pub nonce: &'a str,
}

#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    /// The provider may have a new key.
    #[error("no key of the provider has signed the ID token")]
    Signature,
    #[error("the ID token is not valid: {0}")]
    Other(String),
}

/// Returns the claims of a valid ID token.
pub fn validate(token: &str, keys: &[Jwk], expected: &Expected<'_>) -> Result<Value, Invalid> {
    let claims = decode(token, keys, |validation| {
        // A claim that is not required passes when it is missing.
        validation.set_required_spec_claims(&["iss", "aud", "sub", "exp"]);
        validation.set_issuer(&[expected.issuer]);
        validation.set_audience(&[expected.client_id]);
        validation.validate_nbf = true;
    });
    check_claims(claims?, expected)
}

/// Returns the claims of a token that one of these keys has signed, whatever they say.
pub fn verify_signature(token: &str, keys: &[Jwk]) -> Result<Value, Invalid> {
    decode(token, keys, |validation| {
        validation.required_spec_claims.clear();
        (validation.validate_exp, validation.validate_aud) = (false, false);
    })
}

pub fn subject(claims: &Value) -> Option<&str> {
    claims["sub"]
        .as_str()
        .filter(|it| (1..=255).contains(&it.len()) && !it.contains(char::is_control))
}

fn decode(
    token: &str,
    keys: &[Jwk],
    set_rules: impl Fn(&mut Validation),
) -> Result<Value, Invalid> {
    // This only fails if the provider is already installed.
    let _ = RING.install_default();
    let header = jsonwebtoken::decode_header(token).ok();
    let header = header.filter(|it| matches!(it.alg, Algorithm::RS256 | Algorithm::ES256));
    let header = header.ok_or(Invalid::Other("it is signed by neither RS256 nor ES256".into()))?;
    let mut validation = Validation::new(header.alg);
    set_rules(&mut validation);
    let named = keys.iter().filter(|key| header.kid.is_none() || key.common.key_id == header.kid);
    let usable = named.filter_map(|key| DecodingKey::from_jwk(key).ok());
    for key in usable.filter(|key| key.family() == header.alg.family()) {
        match jsonwebtoken::decode::<Value>(token, &key, &validation) {
            Ok(decoded) => return Ok(decoded.claims),
            Err(error) if *error.kind() == ErrorKind::InvalidSignature => {}
            Err(error) => return Err(Invalid::Other(error.to_string())),
        }
    }
    Err(Invalid::Signature)
}

fn check_claims(claims: Value, expected: &Expected<'_>) -> Result<Value, Invalid> {
    let rules = [
        ("iss", claims["iss"] == expected.issuer),
        ("nonce", claims["nonce"] == expected.nonce),
        ("azp", claims["azp"].is_null() || claims["azp"] == expected.client_id),
        ("sub", subject(&claims).is_some()),
    ];
    match rules.into_iter().find(|(_, holds)| !holds) {
        Some((claim, _)) => Err(Invalid::Other(format!("its `{claim}` is wrong"))),
        None => Ok(claims),
    }
}
