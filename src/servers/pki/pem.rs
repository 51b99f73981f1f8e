//! Splits a file into PEM blocks and other text. Unlike a library's parser, it lets a rewrite keep that text.

use std::ops::Range;

use data_encoding::BASE64;

pub(super) const CERTIFICATE: &str = "CERTIFICATE";
const BEGIN: &str = "-----BEGIN ";

pub(super) struct Block<'a> {
    pub(super) label: &'a str,
    body: &'a str,
    range: Range<usize>,
}

impl Block<'_> {
    pub(super) fn decode(&self) -> Result<Vec<u8>, String> {
        if self.label.contains("ENCRYPTED") || self.body.contains(",ENCRYPTED") {
            return Err("the key has a passphrase: remove that with `openssl pkey`".to_owned());
        }
        let body = zeroize::Zeroizing::new(String::from_iter(self.body.split_whitespace()));
        BASE64
            .decode(body.as_bytes())
            .map_err(|_| "a PEM block is damaged: copy the file again".to_owned())
    }
}

pub(super) fn blocks(text: &str) -> Result<Vec<Block<'_>>, String> {
    let mut blocks = Vec::new();
    for (start, _) in text.match_indices(BEGIN) {
        let block =
            block_at(text, start).ok_or("a PEM block has no END line: copy the file again")?;
        blocks.push(block);
    }
    Ok(blocks)
}

/// Returns the block whose BEGIN line is at `start`. Its range includes the whitespace after it.
fn block_at(text: &str, start: usize) -> Option<Block<'_>> {
    let (label, rest) = text[start + BEGIN.len()..].split_once("-----")?;
    let (body, rest) = rest.split_once(&format!("-----END {label}-----"))?;
    let end = text.len() - rest.trim_start().len();
    Some(Block {
        label,
        body,
        range: start..end,
    })
}

/// Returns the text outside the blocks.
pub(super) fn other_text(text: &str) -> Result<String, String> {
    let blocks = blocks(text)?;
    let kept = text
        .char_indices()
        .filter(|(at, _)| !blocks.iter().any(|block| block.range.contains(at)));
    Ok(kept.map(|(_, char)| char).collect())
}

pub(super) fn encode(label: &str, der: &[u8]) -> String {
    let body = String::from_iter(der.chunks(48).map(|line| BASE64.encode(line) + "\n"));
    format!("-----BEGIN {label}-----\n{body}-----END {label}-----\n")
}
