//! vCenter's hosts and their maintenance mode.

mod soap;

use crate::deadline;
use crate::report::{Done, print_line};
use soap::{Session, Xml, reference};
use tiebeam_devices::cell::{CheckFailure, CheckFailureKind};
use tiebeam_devices::entry::{MachineIdentity, Pins, ProbeTarget};
use tiebeam_devices::probe_protocol::{DeviceCredentials, DeviceReport};
use tiebeam_devices::vcenter::Host;

const HOST: &str = "HostSystem";
const FACTS: [&str; 4] =
    ["name", "hardware.systemInfo", "runtime.connectionState", "runtime.inMaintenanceMode"];

/// One host in full, or all hosts in short.
pub async fn query(
    target: &ProbeTarget,
    logins: &DeviceCredentials,
    name: Option<&str>,
) -> Result<DeviceReport, CheckFailure> {
    let mut session = Session::open(target, logins, name.is_none()).await?;
    let hosts = match name {
        Some(name) => one_host(&mut session, name).await.map(|one| vec![one]),
        None => all_hosts(&mut session).await,
    };
    let pins = Pins { bmc: Some(session.key.clone()), ..Pins::default() };
    session.close().await;
    Ok(DeviceReport {
        hosts: hosts?.into_iter().map(|(_, host)| host).collect(),
        pins,
        ..DeviceReport::default()
    })
}

/// Sends a host into maintenance mode or out of it, unless the host is there already.
pub async fn change(
    target: &ProbeTarget,
    logins: &DeviceCredentials,
    name: &str,
    enters: bool,
) -> Done {
    let mut session = Session::open(target, logins, false).await?;
    let done = async {
        let (id, host) = one_host(&mut session, name).await?;
        let unlimited = "<timeout>0</timeout>";
        let (method, object, arguments) = match (enters, host.is_in_maintenance, &host.entering) {
            (true, false, None) => ("EnterMaintenanceMode_Task", (HOST, &*id), unlimited),
            (false, true, _) => ("ExitMaintenanceMode_Task", (HOST, &*id), unlimited),
            (false, false, Some(task)) => ("CancelTask", ("Task", task.as_str()), ""),
            _ => return Ok(true),
        };
        deadline::check(soap::ANSWER.as_secs())?;
        let answer = session.call(method, object, arguments).await;
        print_line(
            answer
                .as_ref()
                .map_or_else(|failure| failure.why.clone(), |_| format!("sent {method}")),
        );
        Ok(answer.is_ok())
    };
    let done = done.await;
    session.close().await;
    done
}

/// Properties of the objects of a kind that `start` lists in its property `list`.
async fn retrieve(
    session: &mut Session,
    (start, list): ((&str, &str), &str),
    kind: &str,
    properties: &[&str],
) -> Result<String, CheckFailure> {
    let paths =
        String::from_iter(properties.iter().map(|path| format!("<pathSet>{path}</pathSet>")));
    let wanted = format!(
        "<specSet><propSet><type>{kind}</type>{paths}</propSet><objectSet>{}<skip>true</skip>\
         <selectSet xsi:type=\"TraversalSpec\"><type>{}</type><path>{list}</path><skip>false</skip>\
         </selectSet></objectSet></specSet>",
        reference("obj", start),
        start.0,
    );
    let collector = session.named("propertyCollector");
    session.call("RetrieveProperties", ("PropertyCollector", &collector), &wanted).await
}

/// The hosts with their ids. The view ends with the session.
async fn all_hosts(session: &mut Session) -> Result<Vec<(String, Host)>, CheckFailure> {
    let root = reference("container", ("Folder", &session.named("rootFolder")));
    let (manager, wanted) = (
        session.named("viewManager"),
        format!("{root}<type>{HOST}</type><recursive>true</recursive>"),
    );
    let view = session.call("CreateContainerView", ("ViewManager", &manager), &wanted).await?;
    let view = Xml(&view).first("returnval").text();
    let answer = retrieve(session, (("ContainerView", &view), "view"), HOST, &FACTS).await?;
    Ok(Xml(&answer).all("returnval").into_iter().map(describe).collect())
}

fn describe(object: Xml<'_>) -> (String, Host) {
    let [name, system, connection, maintenance] = FACTS.map(|fact| object.property(fact));
    let filled = |part: Xml<'_>| Some(part.text()).filter(|text| !text.is_empty());
    let tags = system.all("otherIdentifyingInfo");
    let tag = |key: &str| {
        filled(tags.iter().find(|tag| tag.first("key").0 == key)?.first("identifierValue"))
    };
    let serial =
        filled(system.first("serialNumber")).or(tag("SerialNumberTag")).or(tag("ServiceTag"));
    let host = Host {
        name: name.text(),
        is: MachineIdentity {
            uuid: filled(system.first("uuid")),
            serial,
            ..MachineIdentity::default()
        },
        is_connected: connection.0 == "connected",
        is_in_maintenance: maintenance.0 == "true",
        ..Host::default()
    };
    (object.first("obj").text(), host)
}

async fn one_host(session: &mut Session, name: &str) -> Result<(String, Host), CheckFailure> {
    let found = all_hosts(session).await?.into_iter().find(|(_, host)| host.name == name);
    let (id, mut host) = found
        .ok_or_else(|| CheckFailureKind::Refused.because(format!("vCenter has no host {name}")))?;
    let facts = ["name", "runtime.powerState"];
    let guests = retrieve(session, ((HOST, &id), "vm"), "VirtualMachine", &facts).await?;
    let running = Xml(&guests)
        .all("returnval")
        .into_iter()
        .filter(|vm| vm.property(facts[1]).0 == "poweredOn");
    host.guests = running.map(|vm| vm.property("name").text()).collect();
    let tasks = retrieve(session, ((HOST, &id), "recentTask"), "Task", &["info"]).await?;
    let is =
        |task: &Xml<'_>, word: &str| task.first("descriptionId").0.to_lowercase().contains(word);
    let tasks = Xml(&tasks).all("returnval").into_iter().filter(|task| is(task, "maintenancemode"));
    let newest = tasks.max_by_key(|task| task.first("queueTime").0).unwrap_or_default();
    match newest.first("state").0 {
        "queued" | "running" if is(&newest, "entermaintenancemode") => {
            host.entering = Some(newest.first("obj").text());
            host.progress = newest.first("progress").0.parse().ok();
        }
        "error" => host.failure = Some(newest.first("localizedMessage").text()),
        _ => {}
    }
    Ok((id, host))
}
