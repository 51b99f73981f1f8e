//! Holds a usable member's endpoints and tags in little memory. A `BTreeMap` of them takes over 500 bytes, even for one.

use std::{ops::Deref, sync::Arc};

use serde::{Deserialize, Serialize, Serializer};

use crate::{
    membership::Metadata,
    node::{Endpoints, TagKey, Tags},
};

/// The endpoints of a member that work.
#[derive(Debug, Clone, Eq, Deserialize)]
#[serde(from = "Endpoints")]
pub enum UsableEndpoints {
    /// All those in this record.
    All(Arc<Metadata>),
    Only(Endpoints),
}

impl Deref for UsableEndpoints {
    type Target = Endpoints;

    fn deref(&self) -> &Endpoints {
        match self {
            Self::All(metadata) => &metadata.endpoints,
            Self::Only(endpoints) => endpoints,
        }
    }
}

impl From<Endpoints> for UsableEndpoints {
    fn from(endpoints: Endpoints) -> Self {
        Self::Only(endpoints)
    }
}

impl PartialEq for UsableEndpoints {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Serialize for UsableEndpoints {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Endpoints::serialize(self, serializer)
    }
}

/// Tags, sorted by key.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Tags")]
pub struct TagList(Box<[(TagKey, String)]>);

impl TagList {
    pub fn iter(&self) -> impl Iterator<Item = (&TagKey, &String)> {
        self.0.iter().map(|(key, value)| (key, value))
    }
}

impl From<Tags> for TagList {
    fn from(tags: Tags) -> Self {
        let mut list = Vec::with_capacity(tags.len());
        list.extend(tags);
        Self(list.into())
    }
}

impl Serialize for TagList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}
