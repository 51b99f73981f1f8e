//! Converts operator directives to their API form: bootstrap overrides, kept or retired clusters, and agents declared
//! gone.

use crate::{
    api::{Time, words as shape},
    bootstrap::{Consent, Offer, Said, Speaker, SpeakerName, Uttered},
    node::NodeId,
};

/// Converts a bootstrap override to its API form.
pub(super) fn shown(offer: &Offer) -> shape::Offer {
    let founding = &offer.founding;
    let missing = founding.founders().iter().filter_map(|founder| {
        let said = offer.missing.get(&founder.id)?.as_ref();
        let knows =
            said.map(|said| if let Consent::Unnamed(clusters) = said { clusters.clone() } else { [].into() });
        Some(shape::MissingFounder {
            id: founder.id,
            name: founder.name.clone(),
            why: said.map(ToString::to_string),
            unsaid: said == Some(&Consent::Unsaid),
            knows: knows.unwrap_or_default().into_iter().collect(),
        })
    });
    let operator = founding.operator().cloned().unwrap_or_default();
    shape::Offer {
        cluster_id: founding.id(),
        said: said(founding.ballot().node, &operator.by),
        founders: founding.ids().collect(),
        ends: operator.overrides.into_iter().collect(),
        complete: offer.missing.is_empty(),
        missing: missing.collect(),
    }
}

/// Returns the directives that declare an agent permanently gone, in their API form.
pub(super) fn vouched(words: &[Uttered]) -> Vec<shape::Vouched> {
    let vouched = |word: &Uttered| {
        Some(shape::Vouched { gone: word.said.gone()?.to_string(), said: said(word.node, &word.by) })
    };
    words.iter().filter_map(vouched).collect()
}

/// Returns the directives that keep or retire clusters, in their API form.
pub(super) fn resolved(words: &[Uttered]) -> Vec<shape::Resolved> {
    let resolved = |word: &Uttered| {
        let (keep, given_up) = match &word.said {
            Said::Keep { kept, given_up } => (Some(*kept), given_up.iter().copied().collect()),
            Said::Over(id) => (None, vec![*id]),
            Said::GoneId(_) | Said::GoneAddr(_) | Said::Forgotten(_) => return None,
        };
        Some(shape::Resolved { keep, given_up, said: said(word.node, &word.by) })
    };
    words.iter().filter_map(resolved).collect()
}

fn said(node: NodeId, speaker: &Speaker) -> shape::Said {
    let at = i64::try_from(speaker.at_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    shape::Said {
        said_at: node,
        by: speaker.by.as_ref().map(|SpeakerName(name)| name.clone()),
        at: Time(at.unwrap_or_default()),
    }
}
