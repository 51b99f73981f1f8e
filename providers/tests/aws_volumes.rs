//! Tests which of EC2's answers prove that an instance and its data are gone.

use chronik_providers::{Discover, Spec};

use crate::{
    aws::REGION_AND_CREDENTIALS,
    aws_faults::{error_document, provider},
    http_double::{HttpDouble, Reply},
};

const VOL_1_ATTACHED: &str =
    "<blockDeviceMapping><item><ebs><volumeId>vol-1</volumeId></ebs></item></blockDeviceMapping>";

/// EC2 describes the instance i-1 of the account 111 in us-east-1. While an instance starts or terminates, its list of
/// volumes may be incomplete, and is not used.
#[tokio::test]
async fn lists_volumes_only_while_they_are_attached() {
    let no_volume = "";
    let references = vec![
        "111/us-east-1/i-1".to_owned(),
        "111/us-east-1/vol-1".to_owned(),
    ];

    for (state, volumes, expected) in [
        ("running", VOL_1_ATTACHED, Some(&references)),
        ("stopped", VOL_1_ATTACHED, Some(&references)),
        ("running", no_volume, None),
        ("pending", VOL_1_ATTACHED, None),
        ("shutting-down", VOL_1_ATTACHED, None),
        ("terminated", no_volume, None),
    ] {
        let provider = provider_receiving(instance_reply_with(state, volumes));

        let by_instance = provider.volumes(&["i-1".to_owned()]).await.unwrap();

        assert_eq!(by_instance.get("i-1"), expected, "{state} {volumes}");
    }
}

/// `remains` asks EC2 about an instance and its recorded volume. It says what still exists, or `None` if both are gone.
#[tokio::test]
async fn instance_and_volume_must_both_be_gone() {
    let recorded = ["111/us-east-1/i-1", "111/us-east-1/vol-1"].map(str::to_owned);
    let volume_remains = Some("its volume vol-1 still exists");

    for (case, about_instance, about_volume, expected) in [
        (
            "terminated, volume unknown",
            instance_reply("terminated"),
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
            volume_reply("deleted"),
            None,
        ),
        (
            "volume detached",
            instance_not_found(),
            volume_reply("available"),
            volume_remains,
        ),
        (
            "volume in use",
            instance_reply("terminated"),
            volume_reply("in-use"),
            volume_remains,
        ),
        (
            "stopped",
            instance_reply("stopped"),
            volume_not_found(),
            Some("its instance i-1 is stopped"),
        ),
        (
            "shutting down",
            instance_reply("shutting-down"),
            volume_not_found(),
            Some("its instance i-1 is shutting-down"),
        ),
    ] {
        let provider = provider_with_replies(about_instance, about_volume);

        let remaining = provider.remains("i-1", &recorded).await.unwrap();

        assert_eq!(remaining.as_deref(), expected, "{case}");
    }
}

/// The provider uses the account 111 in us-east-1, where EC2 finds neither i-1 nor vol-1. That proves them gone only if
/// both were recorded there, as `ACCOUNT/REGION/ID`.
#[tokio::test]
async fn absence_counts_only_in_the_recorded_account_and_region() {
    for (recorded, is_proven_gone) in [
        (vec!["111/us-east-1/i-1", "111/us-east-1/vol-1"], true),
        // Another account or region.
        (vec!["222/us-east-1/i-1", "222/us-east-1/vol-1"], false),
        (vec!["111/eu-west-1/i-1", "111/eu-west-1/vol-1"], false),
        (vec!["111/us-east-1/i-1", "222/us-east-1/vol-1"], false),
        // Another instance, or an incomplete record.
        (vec!["111/us-east-1/i-2", "111/us-east-1/vol-1"], false),
        (vec!["111/us-east-1/i-1", "vol-1"], false),
        (vec![], false),
    ] {
        let recorded: Vec<_> = recorded.into_iter().map(str::to_owned).collect();
        let provider = provider_with_replies(instance_not_found(), volume_not_found());

        let what_may_remain = provider.remains("i-1", &recorded).await.unwrap();

        let nothing_remains = what_may_remain.is_none();
        assert_eq!(nothing_remains, is_proven_gone, "{recorded:?}");
    }
}

/// The provider learns its account from the owner of any listed instance. Without one, it may be in the wrong account.
#[tokio::test]
async fn empty_account_does_not_prove_that_an_instance_is_gone() {
    let recorded = ["111/us-east-1/i-1", "111/us-east-1/vol-1"].map(str::to_owned);
    let no_instances = response("DescribeInstances", "<reservationSet/>");
    let provider = provider_receiving(no_instances);

    let reason_for_doubt = provider.remains("i-1", &recorded).await.unwrap();

    assert_eq!(
        reason_for_doubt.unwrap(),
        "EC2 lists no matching instance, so this may not be the account 111/us-east-1"
    );
}

/// `remains` asks EC2 whether an instance or its recorded volume still exists. If one is not found but the reply about
/// the other is a refusal or empty, it must fail instead of reporting both as gone.
#[tokio::test]
async fn refused_or_empty_reply_does_not_prove_that_instance_and_volume_are_gone() {
    let recorded = ["111/us-east-1/i-1", "111/us-east-1/vol-1"].map(str::to_owned);
    let denied = || Reply::Response(403, "", error_document("UnauthorizedOperation"));

    for (about_instance, about_volume, expected) in [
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
        let provider = provider_with_replies(about_instance, about_volume);

        let error = provider.remains("i-1", &recorded).await.unwrap_err();

        assert!(error.message.contains(expected), "{expected}: {error}");
    }
}

#[tokio::test]
async fn inventory_includes_stopped_instances() {
    let ec2 = HttpDouble::start(|request, _| {
        // The request's filter must allow every state but `terminated`.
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
        instance_reply_with("stopped", "<privateIpAddress>10.0.0.1</privateIpAddress>")
    });

    assert_eq!(
        provider(&ec2.url()).inventory().await.unwrap().addrs,
        ["10.0.0.1:7946".parse().unwrap()]
    );
}

/// An inventory must be complete, so it cannot skip the instance.
#[tokio::test]
async fn inventory_fails_if_an_instance_has_no_address() {
    let without_address = instance_reply("stopped");

    let error = provider_receiving(without_address)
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
            assert!(!request.body.contains("tag"), "{}", request.body);
            instance_reply(state)
        });
        let spec_with_tag_filter = format!(
            "provider=aws tag.a=b endpoint={} {REGION_AND_CREDENTIALS}",
            ec2.url()
        );
        let provider = Spec::parse(&spec_with_tag_filter)
            .unwrap()
            .connect(7946)
            .unwrap();

        let mut states = provider.instance_states(&ids).await.unwrap();
        states.retain(|_, state| *state == chronik_providers::InstanceState::Running);
        let running = Vec::from_iter(states.into_keys());

        assert_eq!(running, expected, "{state}");
    }
}

/// Returns a provider for the account 111 in us-east-1, where EC2 gives these replies about i-1 and vol-1.
fn provider_with_replies(about_instance: Reply, about_volume: Reply) -> Box<dyn Discover> {
    let ec2 = HttpDouble::start(move |request, _| match &request.body {
        body if body.contains("VolumeId.1=vol-1") => about_volume.clone(),
        body if body.contains("InstanceId.1=i-1") => about_instance.clone(),
        _ => instance_reply("running"),
    });
    provider(&ec2.url())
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

fn instance_reply(state: &str) -> Reply {
    instance_reply_with(state, "")
}

fn instance_reply_with(state: &str, details: &str) -> Reply {
    let content = format!(
        "<reservationSet><item><ownerId>111</ownerId><instancesSet><item><instanceId>i-1</instanceId>\
         <instanceState><name>{state}</name></instanceState>{details}</item></instancesSet></item></reservationSet>"
    );
    response("DescribeInstances", &content)
}

fn volume_reply(state: &str) -> Reply {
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
