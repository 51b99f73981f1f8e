//! Tests which of EC2's answers prove that an instance and its data are gone.

use chronik_providers::{Discover, DiscoverError};

use crate::{
    aws_faults::{error_document, provider},
    http_double::{HttpDouble, Reply},
};

/// The instance and its volume in the stored format: account, region and id.
const INSTANCE_AND_VOLUME: [&str; 2] = ["111/us-east-1/i-1", "111/us-east-1/vol-1"];
const DISK: &str =
    "<blockDeviceMapping><item><ebs><volumeId>vol-1</volumeId></ebs></item></blockDeviceMapping>";

/// EC2 describes the instance i-1 in each state, with or without its volume. While an instance starts or terminates,
/// its list of volumes may be incomplete, and is not used.
#[tokio::test]
async fn lists_volumes_only_while_they_are_attached() {
    // `DISK` is the XML that attaches the volume vol-1.
    for (state, disk, is_known) in [
        ("running", DISK, true),
        ("stopped", DISK, true),
        ("running", "", false),
        ("pending", DISK, false),
        ("shutting-down", DISK, false),
        ("terminated", "", false),
    ] {
        let found = provider_receiving(instance(state, disk))
            .volumes(&["i-1".to_owned()])
            .await
            .unwrap();

        // If the volumes are known, the entry has references to i-1 and vol-1. Otherwise, i-1 has no entry.
        let expected = is_known.then(|| INSTANCE_AND_VOLUME.map(str::to_owned).to_vec());
        assert_eq!(found.get("i-1"), expected.as_ref(), "{state} {disk}");
    }
}

/// Each row has EC2's replies about an instance and its volume, and what remains of them. `None` means that both are
/// gone.
#[tokio::test]
async fn instance_and_volume_must_both_be_gone() {
    let kept = Some("its volume vol-1 still exists");

    for (case, instance, volume, expected) in [
        (
            "terminated, volume unknown",
            instance("terminated", ""),
            volume_not_found(),
            None,
        ),
        (
            "both unknown",
            instance_not_found(),
            volume_not_found(),
            None,
        ),
        (
            "volume deleted",
            instance_not_found(),
            volume("deleted"),
            None,
        ),
        (
            "volume detached",
            instance_not_found(),
            volume("available"),
            kept,
        ),
        (
            "volume in use",
            instance("terminated", ""),
            volume("in-use"),
            kept,
        ),
        (
            "stopped",
            instance("stopped", ""),
            volume_not_found(),
            Some("its instance i-1 is stopped"),
        ),
        (
            "shutting down",
            instance("shutting-down", ""),
            volume_not_found(),
            Some("its instance i-1 is shutting-down"),
        ),
    ] {
        let remaining = remains(&INSTANCE_AND_VOLUME, instance, volume)
            .await
            .unwrap();

        assert_eq!(remaining.as_deref(), expected, "{case}");
    }
}

/// EC2 answers "not found" for i-1 and its volume in the account 111 and the region us-east-1. That proves nothing if
/// the stored references (`ACCOUNT/REGION/ID`) point elsewhere or are incomplete. `remains` then returns `Some` reason,
/// whereas `None` would confirm that both are gone.
#[tokio::test]
async fn absence_counts_only_in_the_recorded_account_and_region() {
    for references in [
        &["222/us-east-1/i-1", "222/us-east-1/vol-1"][..],
        &["111/eu-west-1/i-1", "111/eu-west-1/vol-1"],
        &["111/us-east-1/i-1", "222/us-east-1/vol-1"],
        &["111/us-east-1/i-2", "111/us-east-1/vol-1"],
        &["111/us-east-1/i-1", "vol-1"],
        &[],
    ] {
        let remaining = remains(references, instance_not_found(), volume_not_found())
            .await
            .unwrap();

        assert!(remaining.is_some(), "{references:?}");
    }

    // These references are correct, but a response without instances does not show which account answered.
    let empty_account = provider_receiving(response("DescribeInstances", "<reservationSet/>"));
    let references = INSTANCE_AND_VOLUME.map(str::to_owned);
    let remaining = empty_account.remains("i-1", &references).await.unwrap();
    assert!(remaining.is_some());
}

/// If EC2's reply about the instance or its volume is a refusal or says nothing, they must not count as gone.
#[tokio::test]
async fn failed_request_is_no_proof() {
    let denied = || Reply::Response(403, "", error_document("UnauthorizedOperation"));

    for (instance, volume, expected) in [
        (
            denied(),
            volume_not_found(),
            "the permission ec2:DescribeInstances",
        ),
        (
            instance_not_found(),
            denied(),
            "the permission ec2:DescribeVolumes",
        ),
        (
            instance_not_found(),
            response("DescribeVolumes", "<volumeSet/>"),
            "did not say whether vol-1 exists",
        ),
    ] {
        let error = remains(&INSTANCE_AND_VOLUME, instance, volume)
            .await
            .unwrap_err();

        assert!(error.message.contains(expected), "{expected}: {error}");
    }
}

#[tokio::test]
async fn inventory_includes_stopped_instances_or_fails() {
    let ec2 = HttpDouble::start(|request, _| {
        let states = [
            "=pending",
            "=running",
            "=stopping",
            "=stopped",
            "=shutting-down",
        ];
        for state in states {
            assert!(request.body.contains(state), "{state}: {}", request.body);
        }
        instance("stopped", "<privateIpAddress>10.0.0.1</privateIpAddress>")
    });

    assert_eq!(
        provider(&ec2.url()).inventory().await.unwrap().addrs,
        ["10.0.0.1:7946".parse().unwrap()]
    );

    // An inventory must be complete, so an instance without an address fails it.
    let error = provider_receiving(instance("stopped", ""))
        .inventory()
        .await
        .unwrap_err();
    assert_eq!(
        error.message,
        "the list may be incomplete: 1 of 1 instances have no private_v4 address"
    );
}

#[tokio::test]
async fn lists_running_instances_whatever_their_tags() {
    let ids = ["i-1", "i-unknown"].map(str::to_owned);

    // EC2 knows only i-1, which is in this state.
    for (state, expected) in [
        ("running", vec!["i-1"]),
        ("stopped", vec![]),
        ("shutting-down", vec![]),
        ("terminated", vec![]),
    ] {
        let ec2 = HttpDouble::start(move |request, _| {
            // The provider's spec has the filter `tag.a=b`, which this request must leave out.
            assert!(!request.body.contains("tag"), "{}", request.body);
            instance(state, "")
        });

        let running = provider(&ec2.url()).running(&ids).await.unwrap();

        assert_eq!(running, expected, "{state}");
    }
}

/// Asks about i-1 in the account 111, which gives these replies for the instance and its volume.
async fn remains(
    references: &[&str],
    by_id: Reply,
    volume: Reply,
) -> Result<Option<String>, DiscoverError> {
    let ec2 = HttpDouble::start(move |request, _| match &request.body {
        body if body.contains("VolumeId.1=vol-1") => volume.clone(),
        body if body.contains("InstanceId.1=i-1") => by_id.clone(),
        _ => instance("running", ""),
    });
    let references: Vec<_> = references.iter().map(ToString::to_string).collect();
    provider(&ec2.url()).remains("i-1", &references).await
}

fn provider_receiving(reply: Reply) -> Box<dyn Discover> {
    provider(&HttpDouble::start(move |_, _| reply.clone()).url())
}

fn response(operation: &str, content: &str) -> Reply {
    Reply::Response(
        200,
        "",
        format!("<{operation}Response>{content}</{operation}Response>"),
    )
}

fn instance(state: &str, details: &str) -> Reply {
    let content = format!(
        "<reservationSet><item><ownerId>111</ownerId><instancesSet><item><instanceId>i-1</instanceId>\
         <instanceState><name>{state}</name></instanceState>{details}</item></instancesSet></item></reservationSet>"
    );
    response("DescribeInstances", &content)
}

fn volume(state: &str) -> Reply {
    let content = format!(
        "<volumeSet><item><volumeId>vol-1</volumeId><status>{state}</status></item></volumeSet>"
    );
    response("DescribeVolumes", &content)
}

fn instance_not_found() -> Reply {
    Reply::Response(
        400,
        "",
        error_document("InvalidInstanceID.NotFound").replace("Said so.", "No 'i-1'"),
    )
}

fn volume_not_found() -> Reply {
    Reply::Response(400, "", error_document("InvalidVolume.NotFound"))
}
