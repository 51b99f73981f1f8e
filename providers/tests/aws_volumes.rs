//! Tests which of EC2's answers prove that an instance and its data are gone.

use chronik_providers::{Discover, DiscoverError};

use crate::{
    aws_faults::{error_document, provider},
    http_double::{HttpDouble, Reply},
};

/// The stored format.
const REFERENCES: [&str; 2] = ["111/us-east-1/i-1", "111/us-east-1/vol-1"];
const DISK: &str =
    "<blockDeviceMapping><item><ebs><volumeId>vol-1</volumeId></ebs></item></blockDeviceMapping>";

#[tokio::test]
async fn lists_volumes_only_while_they_are_attached() {
    for (state, disk, is_known) in [
        ("running", DISK, true),
        ("stopped", DISK, true),
        ("running", "", false),
        ("pending", DISK, false),
        ("shutting-down", DISK, false),
        ("terminated", "", false),
    ] {
        let found = answering(instance(state, disk))
            .volumes(&["i-1".to_owned()])
            .await
            .unwrap();
        let expected = is_known.then(|| REFERENCES.map(str::to_owned).to_vec());
        assert_eq!(found.get("i-1"), expected.as_ref(), "{state} {disk}");
    }
}

#[tokio::test]
async fn instance_and_volume_must_both_be_gone() {
    let kept = Some("its volume vol-1 still exists");
    for (instance, volume, expected) in [
        (instance("terminated", ""), deleted(), None),
        (forgotten(), deleted(), None),
        (forgotten(), volume("deleted"), None),
        (forgotten(), volume("available"), kept),
        (instance("terminated", ""), volume("in-use"), kept),
        (
            instance("stopped", ""),
            deleted(),
            Some("its instance i-1 is stopped"),
        ),
        (
            instance("shutting-down", ""),
            deleted(),
            Some("its instance i-1 is shutting-down"),
        ),
    ] {
        assert_eq!(
            remains(&REFERENCES, instance, volume)
                .await
                .unwrap()
                .as_deref(),
            expected
        );
    }
}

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
        assert!(
            remains(references, forgotten(), deleted())
                .await
                .unwrap()
                .is_some(),
            "{references:?}"
        );
    }
    let empty_account = answering(response("DescribeInstances", "<reservationSet/>"));
    assert!(
        empty_account
            .remains("i-1", &REFERENCES.map(str::to_owned))
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test]
async fn failed_request_is_no_proof() {
    let denied = || Reply::Response(403, "", error_document("UnauthorizedOperation"));
    for (instance, volume, expected) in [
        (denied(), deleted(), "the permission ec2:DescribeInstances"),
        (forgotten(), denied(), "the permission ec2:DescribeVolumes"),
        (
            forgotten(),
            response("DescribeVolumes", "<volumeSet/>"),
            "did not say whether vol-1 exists",
        ),
    ] {
        let error = remains(&REFERENCES, instance, volume).await.unwrap_err();
        assert!(error.message.contains(expected), "{error}");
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
        assert!(
            states.iter().all(|state| request.body.contains(state)),
            "{}",
            request.body
        );
        instance("stopped", "<privateIpAddress>10.0.0.1</privateIpAddress>")
    });
    assert_eq!(
        provider(&ec2.url()).inventory().await.unwrap().addrs,
        ["10.0.0.1:7946".parse().unwrap()]
    );
    let error = answering(instance("stopped", ""))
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
    for (state, count) in [
        ("running", 1),
        ("stopped", 0),
        ("shutting-down", 0),
        ("terminated", 0),
    ] {
        let ec2 = HttpDouble::start(move |request, _| {
            assert!(!request.body.contains("tag"), "{}", request.body);
            instance(state, "")
        });
        assert_eq!(
            provider(&ec2.url()).running(&ids).await.unwrap(),
            ids[..count],
            "{state}"
        );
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

fn answering(reply: Reply) -> Box<dyn Discover> {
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

fn forgotten() -> Reply {
    Reply::Response(
        400,
        "",
        error_document("InvalidInstanceID.NotFound").replace("Said so.", "No 'i-1'"),
    )
}

fn deleted() -> Reply {
    Reply::Response(400, "", error_document("InvalidVolume.NotFound"))
}
