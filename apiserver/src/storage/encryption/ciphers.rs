//! The ciphers for stored values, with upstream's layouts.
//!
//! `aescbc` is IV and padded ciphertext. `aesgcm` is nonce, ciphertext and tag; it authenticates the store key too, so
//! a value cannot be moved to another key. `secretbox` is nonce, tag and ciphertext. Every value gets a fresh random
//! nonce or IV.

use aes::cipher::consts::{U12, U16};
use aes::cipher::{
    Array, BlockCipherDecrypt, BlockCipherEncrypt, BlockModeDecrypt, BlockModeEncrypt, BlockSizeUser, InnerIvInit,
    KeyInit, KeyIvInit, StreamCipher,
};
use aes::{Aes128, Aes192, Aes256};
use aes_gcm::AesGcm;
use aes_gcm::aead::AeadInOut;
use poly1305::Poly1305;
use ring::rand::{SecureRandom, SystemRandom};
use salsa20::XSalsa20;
use subtle::ConstantTimeEq;

const SHORT: &str = "the stored data was shorter than the required size";
const BLOCK: usize = 16;
const NONCE: usize = 12;
const TAG: usize = 16;
const BOX_NONCE: usize = 24;

/// A cipher error, with upstream's text where there is one.
pub(super) type Fault = &'static str;

pub(super) trait Cipher: Send + Sync {
    /// `store_key` is the value's key in the store.
    fn seal(&self, plain: &[u8], store_key: &[u8]) -> Result<Vec<u8>, Fault>;
    fn open(&self, sealed: &[u8], store_key: &[u8]) -> Result<Vec<u8>, Fault>;
}

/// `None` for a key of a length that AES does not have.
pub(super) fn aes_cbc(key: &[u8]) -> Option<Box<dyn Cipher>> {
    Some(match key.len() {
        16 => Box::new(Cbc(Aes128::new_from_slice(key).ok()?)),
        24 => Box::new(Cbc(Aes192::new_from_slice(key).ok()?)),
        _ => Box::new(Cbc(Aes256::new_from_slice(key).ok()?)),
    })
}

/// `None` for a key of a length that AES does not have.
pub(super) fn aes_gcm(key: &[u8]) -> Option<Box<dyn Cipher>> {
    Some(match key.len() {
        16 => Box::new(Gcm(AesGcm::<Aes128, U12>::new_from_slice(key).ok()?)),
        24 => Box::new(Gcm(AesGcm::<Aes192, U12>::new_from_slice(key).ok()?)),
        _ => Box::new(Gcm(AesGcm::<Aes256, U12>::new_from_slice(key).ok()?)),
    })
}

/// `None` if the key is not 32 bytes long.
pub(super) fn secretbox(key: &[u8]) -> Option<Box<dyn Cipher>> {
    Some(Box::new(Secretbox(key.try_into().ok()?)))
}

fn random<const N: usize>() -> Result<[u8; N], Fault> {
    let mut bytes = [0; N];
    fill(&mut bytes)?;
    Ok(bytes)
}

/// Fills `bytes` from the system's secure random generator.
pub(super) fn fill(bytes: &mut [u8]) -> Result<(), Fault> {
    SystemRandom::new().fill(bytes).map_err(|_| "unable to read sufficient random bytes")
}

struct Cbc<C>(C);

impl<C> Cipher for Cbc<C>
where
    C: BlockCipherEncrypt + BlockCipherDecrypt + BlockSizeUser<BlockSize = U16> + Send + Sync,
{
    fn seal(&self, plain: &[u8], _: &[u8]) -> Result<Vec<u8>, Fault> {
        let iv: [u8; BLOCK] = random()?;
        let padding = BLOCK - plain.len() % BLOCK;
        let mut out = Vec::with_capacity(BLOCK + plain.len() + padding);
        out.extend_from_slice(&iv);
        out.extend_from_slice(plain);
        out.resize(out.len() + padding, u8::try_from(padding).unwrap_or_default());

        let mut mode = cbc::Encryptor::inner_iv_init(&self.0, &iv.into());
        let (blocks, _) = out[BLOCK..].as_chunks_mut::<BLOCK>();
        mode.encrypt_blocks(Array::cast_slice_from_core_mut(blocks));
        Ok(out)
    }

    fn open(&self, sealed: &[u8], _: &[u8]) -> Result<Vec<u8>, Fault> {
        let (iv, body) = sealed.split_first_chunk::<BLOCK>().ok_or(SHORT)?;
        if body.len() % BLOCK != 0 {
            return Err("the stored data is not a multiple of the block size");
        }
        let mut out = body.to_vec();
        let mut mode = cbc::Decryptor::inner_iv_init(&self.0, iv.into());
        let (blocks, _) = out.as_chunks_mut::<BLOCK>();
        // With VAES, a call for each block would take ten times as long.
        mode.decrypt_blocks(Array::cast_slice_from_core_mut(blocks));
        let last = out.last().copied().unwrap_or(0);
        let size = out.len().checked_sub(usize::from(last)).filter(|_| last > 0);
        let size = size.ok_or("invalid PKCS7 data (empty or not padded)")?;
        if out[size..].iter().any(|byte| *byte != last) {
            return Err("invalid padding on input");
        }
        out.truncate(size);
        Ok(out)
    }
}

struct Gcm<A>(A);

impl<A: AeadInOut<NonceSize = U12, TagSize = U16> + Send + Sync> Cipher for Gcm<A> {
    fn seal(&self, plain: &[u8], store_key: &[u8]) -> Result<Vec<u8>, Fault> {
        let nonce: [u8; NONCE] = random()?;
        let mut out = Vec::with_capacity(NONCE + plain.len() + TAG);
        out.extend_from_slice(&nonce);
        out.extend_from_slice(plain);
        let body = &mut out[NONCE..];
        let tag = self.0.encrypt_inout_detached(&nonce.into(), store_key, body.into());
        out.extend_from_slice(&tag.map_err(|_| "the value is too long for AES-GCM")?);
        Ok(out)
    }

    fn open(&self, sealed: &[u8], store_key: &[u8]) -> Result<Vec<u8>, Fault> {
        const FAILED: Fault = "cipher: message authentication failed";
        let (nonce, body) = sealed.split_first_chunk::<NONCE>().ok_or(SHORT)?;
        let (body, tag) = body.split_last_chunk::<TAG>().ok_or(FAILED)?;
        let mut out = body.to_vec();
        self.0
            .decrypt_inout_detached(nonce.into(), store_key, out.as_mut_slice().into(), tag.into())
            .map_err(|_| FAILED)?;
        Ok(out)
    }
}

/// XSalsa20 with Poly1305, as NaCl combines them: the stream's first 32 bytes are the key of the tag.
struct Secretbox([u8; 32]);

impl Secretbox {
    fn stream(&self, nonce: &[u8; BOX_NONCE]) -> (XSalsa20, Poly1305) {
        let mut stream = <XSalsa20 as KeyIvInit>::new(&self.0.into(), nonce.into());
        let mut key = [0; 32];
        stream.apply_keystream(&mut key);
        (stream, <Poly1305 as KeyInit>::new(&key.into()))
    }
}

impl Cipher for Secretbox {
    fn seal(&self, plain: &[u8], _: &[u8]) -> Result<Vec<u8>, Fault> {
        let nonce: [u8; BOX_NONCE] = random()?;
        let (mut stream, tag) = self.stream(&nonce);
        let mut out = Vec::with_capacity(BOX_NONCE + TAG + plain.len());
        out.extend_from_slice(&nonce);
        out.resize(BOX_NONCE + TAG, 0);
        out.extend_from_slice(plain);
        stream.apply_keystream(&mut out[BOX_NONCE + TAG..]);
        let tag = tag.compute_unpadded(&out[BOX_NONCE + TAG..]);
        out[BOX_NONCE..BOX_NONCE + TAG].copy_from_slice(&tag);
        Ok(out)
    }

    fn open(&self, sealed: &[u8], _: &[u8]) -> Result<Vec<u8>, Fault> {
        let (nonce, rest) = sealed.split_first_chunk::<BOX_NONCE>().ok_or(SHORT)?;
        let (tag, body) = rest.split_at_checked(TAG).ok_or(SHORT)?;
        let (mut stream, expected) = self.stream(nonce);
        if !bool::from(expected.compute_unpadded(body).as_slice().ct_eq(tag)) {
            return Err("the stored data is not what this key has written");
        }
        let mut out = body.to_vec();
        stream.apply_keystream(&mut out);
        Ok(out)
    }
}
