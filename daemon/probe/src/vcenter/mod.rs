//! vCenter's hosts and their maintenance mode.

mod soap_session;

use crate::action_deadline;
use crate::action_progress_output::{DeviceActionCompletedResult, print_progress};
use soap_session::{SoapXmlFragment, VcenterSession, object_reference_xml};
use tiebeam_devices::check::{Failure, FailureKind};
use tiebeam_devices::config::{HardwareIdentity, Pins, Target};
use tiebeam_devices::probe_protocol::{DeviceCheckReport, DeviceCredentials};
use tiebeam_devices::vcenter::VcenterHost;

const HOST: &str = "HostSystem";
const HOST_PROPERTIES: [&str; 4] =
    ["name", "hardware.systemInfo", "runtime.connectionState", "runtime.inMaintenanceMode"];

/// Queries the details of the host `name`, or a summary of all hosts if `name` is `None`.
pub async fn query_hosts(
    target: &Target,
    logins: &DeviceCredentials,
    name: Option<&str>,
) -> Result<DeviceCheckReport, Failure> {
    let mut session = VcenterSession::log_in(target, logins, name.is_none()).await?;
    let hosts = match name {
        Some(name) => fetch_host_details(&mut session, name).await.map(|one| vec![one]),
        None => list_hosts(&mut session).await,
    };
    let pins = Pins { bmc: Some(session.key.clone()), ..Pins::default() };
    session.log_out().await;
    Ok(DeviceCheckReport {
        hosts: hosts?.into_iter().map(|(_, host)| host).collect(),
        pins,
        ..DeviceCheckReport::default()
    })
}

/// Makes a host enter or exit maintenance mode, unless it is already in the requested state.
pub async fn set_maintenance_mode(
    target: &Target,
    logins: &DeviceCredentials,
    name: &str,
    enters: bool,
) -> DeviceActionCompletedResult {
    let mut session = VcenterSession::log_in(target, logins, false).await?;
    let done = async {
        let (id, host) = fetch_host_details(&mut session, name).await?;
        let unlimited = "<timeout>0</timeout>";
        let (method, object, arguments) = match (enters, host.is_in_maintenance, &host.entering) {
            (true, false, None) => ("EnterMaintenanceMode_Task", (HOST, &*id), unlimited),
            (false, true, _) => ("ExitMaintenanceMode_Task", (HOST, &*id), unlimited),
            (false, false, Some(task)) => ("CancelTask", ("Task", task.as_str()), ""),
            _ => return Ok(true),
        };
        action_deadline::ensure_time_left(soap_session::RESPONSE_TIMEOUT.as_secs())?;
        let answer = session.call_method(method, object, arguments).await;
        print_progress(answer.as_ref().map_or_else(
            |failure| failure.why.clone(),
            |body| {
                let task = SoapXmlFragment(body).find_first("returnval").sanitized_text();
                format!("sent {method} {task}")
            },
        ));
        Ok(answer.is_ok())
    };
    let done = done.await;
    session.log_out().await;
    done
}

/// Retrieves `properties` from a list of vCenter objects of type `kind`. `start` is the object that
/// holds the list, and `list` is the name of the list property.
async fn retrieve_properties(
    session: &mut VcenterSession,
    (start, list): ((&str, &str), &str),
    kind: &str,
    properties: &[&str],
) -> Result<String, Failure> {
    let paths =
        String::from_iter(properties.iter().map(|path| format!("<pathSet>{path}</pathSet>")));
    let wanted = format!(
        "<specSet><propSet><type>{kind}</type>{paths}</propSet><objectSet>{}<skip>true</skip>\
         <selectSet xsi:type=\"TraversalSpec\"><type>{}</type><path>{list}</path><skip>false</skip>\
         </selectSet></objectSet></specSet>",
        object_reference_xml("obj", start),
        start.0,
    );
    let collector = session.service_object_id("propertyCollector");
    session.call_method("RetrieveProperties", ("PropertyCollector", &collector), &wanted).await
}

/// Lists all hosts with their ids. vCenter destroys the container view when the session ends.
async fn list_hosts(session: &mut VcenterSession) -> Result<Vec<(String, VcenterHost)>, Failure> {
    let root =
        object_reference_xml("container", ("Folder", &session.service_object_id("rootFolder")));
    let manager = session.service_object_id("viewManager");
    let wanted = format!("{root}<type>{HOST}</type><recursive>true</recursive>");
    let view =
        session.call_method("CreateContainerView", ("ViewManager", &manager), &wanted).await?;
    let view = SoapXmlFragment(&view).find_first("returnval").sanitized_text();
    let answer =
        retrieve_properties(session, (("ContainerView", &view), "view"), HOST, &HOST_PROPERTIES)
            .await?;
    Ok(SoapXmlFragment(&answer).find_all("returnval").into_iter().map(parse_host).collect())
}

fn parse_host(object: SoapXmlFragment<'_>) -> (String, VcenterHost) {
    let [name, system, connection, maintenance] =
        HOST_PROPERTIES.map(|fact| object.property_value(fact));
    let non_empty =
        |part: SoapXmlFragment<'_>| Some(part.sanitized_text()).filter(|text| !text.is_empty());
    let tags = system.find_all("otherIdentifyingInfo");
    let tag = |key: &str| {
        non_empty(
            tags.iter().find(|tag| tag.find_first("key").0 == key)?.find_first("identifierValue"),
        )
    };
    let serial = non_empty(system.find_first("serialNumber"))
        .or(tag("SerialNumberTag"))
        .or(tag("ServiceTag"));
    let host = VcenterHost {
        name: name.sanitized_text(),
        is: HardwareIdentity {
            uuid: non_empty(system.find_first("uuid")),
            serial,
            ..HardwareIdentity::default()
        },
        is_connected: connection.0 == "connected",
        is_in_maintenance: maintenance.0 == "true",
        ..VcenterHost::default()
    };
    (object.find_first("obj").sanitized_text(), host)
}

async fn fetch_host_details(
    session: &mut VcenterSession,
    name: &str,
) -> Result<(String, VcenterHost), Failure> {
    let found = list_hosts(session).await?.into_iter().find(|(_, host)| host.name == name);
    let (id, mut host) = found
        .ok_or_else(|| FailureKind::Refused.into_failure(format!("vCenter has no host {name}")))?;
    let facts = ["name", "runtime.powerState"];
    let guests =
        retrieve_properties(session, ((HOST, &id), "vm"), "VirtualMachine", &facts).await?;
    let running = SoapXmlFragment(&guests)
        .find_all("returnval")
        .into_iter()
        .filter(|vm| vm.property_value(facts[1]).0 == "poweredOn");
    host.guests = running.map(|vm| vm.property_value("name").sanitized_text()).collect();
    let tasks =
        retrieve_properties(session, ((HOST, &id), "recentTask"), "Task", &["info"]).await?;
    let is_kind = |task: &SoapXmlFragment<'_>, word: &str| {
        task.find_first("descriptionId").0.to_lowercase().contains(word)
    };
    let tasks = SoapXmlFragment(&tasks)
        .find_all("returnval")
        .into_iter()
        .filter(|task| is_kind(task, "maintenancemode"));
    let newest = tasks.max_by_key(|task| task.find_first("queueTime").0).unwrap_or_default();
    host.last_task = Some(newest.find_first("obj").sanitized_text()).filter(|id| !id.is_empty());
    match newest.find_first("state").0 {
        "queued" | "running" if is_kind(&newest, "entermaintenancemode") => {
            host.entering = Some(newest.find_first("obj").sanitized_text());
            host.progress = newest.find_first("progress").0.parse().ok();
        }
        "error" => host.failure = Some(newest.find_first("localizedMessage").sanitized_text()),
        _ => {}
    }
    Ok((id, host))
}
