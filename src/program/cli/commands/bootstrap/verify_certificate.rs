//! Implements `bootstrap verify`, which checks a bootstrap certificate without an agent.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use chronik_core::{
    bootstrap::{Certificate, FounderExpectation},
    node::NodeId,
};
use chronik_providers::text;
use clap::Args;
use serde::Deserialize;

use crate::cli::{
    error::{CliError, VerifyInputError},
    output::{Outcome, Output},
};

/// Size limit of each input. The response for 64 initial cluster members with long endpoints takes under 1 MiB.
const MAX_INPUT_BYTES: usize = 2 << 20;

/// The flags of `bootstrap verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// File containing the output of `bootstrap --format json` or `GET /v1/bootstrap`, or just its `certificate`; `-`
    /// for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// File of trusted node ids, one per line; every initial cluster member and signer must be listed
    #[arg(long, value_name = "FILE")]
    ids: Option<PathBuf>,
}

/// The part of a `GET /v1/bootstrap` response that contains the certificate.
#[derive(Deserialize)]
struct CertificateEnvelope {
    certificate: serde_json::Value,
}

pub(crate) fn run(args: &VerifyArgs, output: &mut Output<'_>) -> Result<Outcome, CliError> {
    let certificate = read_and_parse(&args.file, parse_certificate)?;
    let ids = match &args.ids {
        Some(file) => Some(read_and_parse(file, parse_ids)?),
        None => None,
    };

    let untrusted = print_verification(&certificate, ids.as_ref(), output)?;
    Ok(if untrusted == 0 {
        Outcome::Done
    } else {
        Outcome::Failed
    })
}

/// Reads and parses an input file. An error names the file.
fn read_and_parse<T>(
    file: &Path,
    parse: fn(&str) -> Result<T, VerifyInputError>,
) -> Result<T, CliError> {
    let parsed = read(file).and_then(|text| parse(&text));
    parsed.map_err(|error| CliError::Proof {
        file: file.to_owned(),
        error,
    })
}

fn read(file: &Path) -> Result<String, VerifyInputError> {
    let bytes = if file == Path::new("-") {
        let mut bytes = Vec::new();
        text::read_into(io::stdin().lock(), MAX_INPUT_BYTES, &mut bytes).map(|()| bytes)
    } else {
        text::read_bytes(file, MAX_INPUT_BYTES)
    };
    bytes
        .and_then(|bytes| text::decode_commented(&bytes))
        .map_err(VerifyInputError::File)
}

fn parse_certificate(text: &str) -> Result<Certificate, VerifyInputError> {
    let value: serde_json::Value = serde_json::from_str(text).map_err(VerifyInputError::Json)?;
    let is_bare_certificate = value.get("acceptances").is_some();
    let inner = if is_bare_certificate {
        value
    } else {
        let envelope: CertificateEnvelope =
            serde_json::from_value(value).map_err(|_| VerifyInputError::Missing)?;
        envelope.certificate
    };
    serde_json::from_value(inner).map_err(VerifyInputError::NotProven)
}

/// Parses a list of node ids, which may be quoted, separated by commas or spaces, and followed by `#` comments.
fn parse_ids(text: &str) -> Result<BTreeSet<NodeId>, VerifyInputError> {
    let is_separator = |char: char| char.is_whitespace() || ",\"'[]".contains(char);

    let mut ids = BTreeSet::new();
    for (text, line) in text.lines().zip(1..) {
        let uncommented = text.split('#').next().unwrap_or_default();
        for word in uncommented
            .split(is_separator)
            .filter(|word| !word.is_empty())
        {
            let id = word
                .parse()
                .map_err(|error| VerifyInputError::Id { line, error })?;
            ids.insert(id);
        }
    }
    Ok(ids)
}

/// Prints the contents of a verified bootstrap certificate, which proves that the agents agreed on the cluster's
/// initial members. Returns how many of its initial members and signers are missing from the trusted node ids in `ids`,
/// or 0 without `ids`. The signatures were checked when the certificate was parsed.
fn print_verification(
    certificate: &Certificate,
    ids: Option<&BTreeSet<NodeId>>,
    output: &mut Output<'_>,
) -> Result<usize, CliError> {
    let signers: BTreeSet<NodeId> = certificate
        .acceptances()
        .iter()
        .map(|signed| signed.signer())
        .collect();
    let (ballot, expectation) = certificate.terms();
    let terms = match expectation {
        FounderExpectation::Count(count) => format!("any {count} servers"),
        FounderExpectation::Named(named) => {
            format!("exactly the {} servers that were named", named.ids().len())
        }
    };

    let id = certificate.id();
    let name = certificate.cluster();
    writeln!(
        output.out,
        "Proven: in bootstrap attempt {}, {} nodes accepted the bootstrap of",
        ballot.round,
        signers.len()
    )?;
    writeln!(output.out, "cluster {id} called {name}, expecting {terms}.")?;

    let trust_label = |id: &NodeId| match ids {
        Some(ids) if ids.contains(id) => ", yours",
        Some(_) => ", NOT AMONG YOURS",
        None => "",
    };
    for founder in certificate.founders() {
        let signed = if signers.contains(&founder.id) {
            "signed"
        } else {
            "did not sign"
        };
        let name = &founder.name;
        let addr = founder.addr;
        writeln!(
            output.out,
            "  founder {} {name} at {addr}: {signed}{}",
            founder.id,
            trust_label(&founder.id)
        )?;
    }

    let others: Vec<&NodeId> = signers
        .iter()
        .filter(|id| certificate.founder(**id).is_none())
        .collect();
    for other in others {
        writeln!(
            output.out,
            "  {other}: signed, not a founder{}",
            trust_label(other)
        )?;
    }

    writeln!(
        output.out,
        "This does not prove that it is the only cluster with this name, \
         that no operator overrode it,\nor that its voters are still the same."
    )?;

    let all = signers
        .iter()
        .copied()
        .chain(certificate.ids())
        .collect::<BTreeSet<_>>();
    let untrusted = ids.map_or(0, |ids| all.difference(ids).count());
    if untrusted > 0 {
        writeln!(
            output.err,
            "{untrusted} of the nodes that signed the cluster's initial member list, \
             or are on it, are not among the node ids that you gave"
        )?;
    }
    Ok(untrusted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_may_be_quoted_separated_by_commas_and_commented() {
        let [a, b] = [1, 2].map(|n| format!("0191b3a0-0000-7000-8000-00000000000{n}"));
        let both = BTreeSet::from([&a, &b].map(|id| id.parse().unwrap()));

        for text in [
            format!("# ours\n{a} # db1\n\n {b}"),
            format!("{a},{b}"),
            format!("[\"{a}\", \"{b}\"]"),
        ] {
            assert_eq!(parse_ids(&text).unwrap(), both, "{text}");
        }
    }

    #[test]
    fn name_among_the_ids_is_rejected_with_its_line() {
        let id = "0191b3a0-0000-7000-8000-000000000001";

        assert!(matches!(
            parse_ids(&format!("{id}\ndb2")),
            Err(VerifyInputError::Id { line: 2, .. })
        ));
    }
}
