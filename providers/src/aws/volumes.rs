//! Lists the volumes of EC2 instances, and later confirms that an instance and its volumes are gone.
//!
//! EC2 forgets a deleted volume at once and a terminated instance after about an hour. It then answers as it does in
//! any other account or region. A reference is therefore `ACCOUNT/REGION/ID`, and absence counts only there. References
//! are stored, so a new format must still read this one.

use std::collections::BTreeMap;

use aws_sdk_ec2::{
    Client,
    error::ProvideErrorMetadata as _,
    types::{DeviceType, Filter, Instance, InstanceStateName, Reservation, VolumeState},
};

use super::{
    error::{AwsEndpointInfo, AwsPollError},
    instances,
    spec::{Ec2InstanceFilter, Service},
};
use crate::{sanitize::one_line_excerpt, seeds::FailureKind};

/// Maximum number of values in a filter.
const MAX_FILTER_VALUES: usize = 200;

/// Returns the references of each instance. The first is to the instance itself, which may have no EBS volume. An
/// instance is omitted if its account or its full set of volumes is unknown, as while it starts or terminates.
pub(super) async fn list(
    client: &Client,
    ids: &[String],
    endpoint: &AwsEndpointInfo,
) -> Result<BTreeMap<String, Vec<String>>, AwsPollError> {
    let mut found = BTreeMap::new();
    for ids in ids.chunks(MAX_FILTER_VALUES) {
        let filter = Filter::builder()
            .name("instance-id")
            .set_values(Some(ids.to_vec()))
            .build();

        for reservation in reservations(client, vec![filter], endpoint).await? {
            let Some(scope) = scope(client, &reservation) else {
                continue;
            };
            for instance in reservation.instances() {
                if let Some((id, references)) = references(&scope, instance) {
                    found.insert(id, references);
                }
            }
        }
    }
    Ok(found)
}

/// Returns `None` only if the instance and all volumes in `references`, which `list` returned earlier, are provably
/// gone. Otherwise says what is left, or why there is no proof.
pub(super) async fn remains(
    client: &Client,
    spec: &Ec2InstanceFilter,
    id: &str,
    references: &[String],
    endpoint: &AwsEndpointInfo,
) -> Result<Option<String>, AwsPollError> {
    let Some((recorded_scope, volumes)) = parse(id, references) else {
        return Ok(Some(format!(
            "the volumes of its instance {id} were not recorded"
        )));
    };

    // The owner of any visible instance is the caller's account. Asking STS would need a route to another service.
    let visible = reservations(client, instances::filters(spec), endpoint).await?;
    let Some(current_scope) = visible
        .iter()
        .find_map(|reservation| scope(client, reservation))
    else {
        return Ok(Some(format!(
            "EC2 lists no matching instance, so this may not be the account {recorded_scope}"
        )));
    };
    // In another account or region, the instance would look deleted even if it exists.
    if current_scope != recorded_scope {
        return Ok(Some(format!(
            "its instance {id} was in {recorded_scope}, but this agent sees {current_scope}"
        )));
    }

    // `by_id` returns nothing for an instance that EC2 has forgotten, which in the recorded scope means that it is
    // gone.
    for instance in instances::by_id(client, vec![id.to_owned()], None, endpoint).await? {
        let state = instance.state().and_then(|state| state.name());
        if state != Some(&InstanceStateName::Terminated) {
            let state =
                one_line_excerpt(state.map_or("in an unknown state", InstanceStateName::as_str));
            return Ok(Some(format!("its instance {id} is {state}")));
        }
    }

    for volume in volumes {
        if !is_deleted(client, volume, endpoint).await? {
            return Ok(Some(format!("its volume {volume} still exists")));
        }
    }
    Ok(None)
}

async fn reservations(
    client: &Client,
    filters: Vec<Filter>,
    endpoint: &AwsEndpointInfo,
) -> Result<Vec<Reservation>, AwsPollError> {
    let request = client.describe_instances().set_filters(Some(filters));
    let page = Box::pin(request.send()).await;
    let page = page.map_err(|e| AwsPollError::from_sdk_error(&e, endpoint))?;
    Ok(page.reservations.unwrap_or_default())
}

/// Returns `ACCOUNT/REGION`.
fn scope(client: &Client, reservation: &Reservation) -> Option<String> {
    let account = reservation
        .owner_id()
        .filter(|account| !account.is_empty())?;
    Some(format!(
        "{}/{}",
        one_line_excerpt(account),
        client.config().region()?
    ))
}

/// Returns an instance's id and references, unless its volumes are not attached yet or any more.
fn references(scope: &str, instance: &Instance) -> Option<(String, Vec<String>)> {
    use InstanceStateName::{Running, Stopped, Stopping};

    let id = instance.instance_id()?;
    let devices = instance.block_device_mappings();
    // An instance that boots from EBS and lists no device has not had its volumes attached yet, or has lost them.
    let has_root =
        !devices.is_empty() || instance.root_device_type() == Some(&DeviceType::InstanceStore);
    let keeps_volumes_attached = matches!(instance.state()?.name()?, Running | Stopping | Stopped);
    if !has_root || !keeps_volumes_attached {
        return None;
    }

    let mut volume_ids = Vec::new();
    for device in devices {
        volume_ids.push(device.ebs()?.volume_id()?);
    }
    volume_ids.sort_unstable();

    let mut references = vec![format!("{scope}/{id}")];
    references.extend(volume_ids.iter().map(|volume| format!("{scope}/{volume}")));
    Some((id.to_owned(), references))
}

/// Returns the scope and the volume ids, if all references are valid and belong to the instance `id`.
fn parse<'a>(id: &str, references: &'a [String]) -> Option<(&'a str, Vec<&'a str>)> {
    let mut scoped_names = Vec::new();
    for reference in references {
        scoped_names.push(reference.rsplit_once('/')?);
    }
    let (instance_scope, _) = *scoped_names.iter().find(|(_, name)| *name == id)?;

    let mut volumes = Vec::new();
    for (scope, name) in scoped_names {
        if scope != instance_scope {
            return None;
        }
        if name == id {
            continue;
        }
        if !name.starts_with("vol-") {
            return None;
        }
        volumes.push(name);
    }
    Some((instance_scope, volumes))
}

/// Asks for one volume by id, so that its absence is a statement and not just an empty list.
async fn is_deleted(
    client: &Client,
    volume_id: &str,
    endpoint: &AwsEndpointInfo,
) -> Result<bool, AwsPollError> {
    let page = match Box::pin(client.describe_volumes().volume_ids(volume_id).send()).await {
        Ok(page) => page,
        Err(error) if error.code() == Some("InvalidVolume.NotFound") => return Ok(true),
        Err(error) => {
            // A denial must name the permission for volumes, not the one for instances.
            let endpoint = AwsEndpointInfo {
                service: Service::Ec2Volumes,
                ..endpoint.clone()
            };
            return Err(AwsPollError::from_sdk_error(&error, &endpoint));
        }
    };

    let mut volumes = page.volumes().iter();
    let Some(volume) = volumes.find(|volume| volume.volume_id() == Some(volume_id)) else {
        let message = format!("EC2 did not say whether {volume_id} exists");
        return Err(AwsPollError::new(FailureKind::Unavailable, &message));
    };
    Ok(volume.state() == Some(&VolumeState::Deleted))
}
