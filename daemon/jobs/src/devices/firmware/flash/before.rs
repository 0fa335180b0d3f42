//! The look before anything is sent, and the rules that decline an image.

use super::super::look::{self, Seen};
use super::super::wait::Wait;
use super::super::{options, rules};
use crate::JobError;
use crate::devices::act::machine::Machine;
use crate::devices::act::members;
use crate::devices::act::rules::{self as acts, decline_if};
use serde::{Deserialize, Serialize};
use tiebeam_devices::firmware::choice::{Choice, Wish};
use tiebeam_devices::firmware::image::{Image, Restart, images};
use tiebeam_devices::firmware::inventory::{Depth, Item};
use tiebeam_devices::firmware::verdict::LAG_LOOKS;
use tiebeam_devices::order::Question;
use tiebeam_devices::rung::Rung;
use tiebeam_devices::sight::Sight;

/// The machine before the update. This is recorded, so the fields are a format.
#[derive(Serialize, Deserialize)]
pub struct Before {
    /// What the BMC said.
    pub seen: Seen,
    /// The target.
    pub item: Item,
    /// Login and boot id.
    pub sight: Sight,
}

/// A full look, for which a silent BMC gets some time.
pub async fn first_look(machine: &Machine<'_>) -> Result<Seen, JobError> {
    let mut silent = None;
    loop {
        let miss = match look::one(machine, Depth::Full).await? {
            Ok(seen) => return Ok(seen),
            Err(miss) => miss,
        };
        // The time counts from the first miss, so that one slow look does not use it up.
        let wait = *silent.get_or_insert_with(|| Wait::new(machine));
        if look::is_lasting(&miss) || wait.has_lasted(LAG_LOOKS) {
            return Err(JobError::Declined(miss.to_string()));
        }
        wait.pause(0, &format!("{}: {miss}", machine.name())).await?;
    }
}

/// Looks, and declines unless the image runs already or may be written.
pub async fn look(machine: &Machine<'_>, image: &Image) -> Result<Before, JobError> {
    let run = machine.run;
    let unheld = || "nobody holds it; run device_hold first, or use firmware_update".to_owned();
    decline_if(machine.device.entry.held.is_none().then(unheld)).and(acts::check_hold(machine))?;
    let seen = first_look(machine).await?;
    let item =
        find(&seen, run.text("target").unwrap_or_default()).map_err(JobError::Declined)?.clone();
    let before = Before { seen, item, sight: machine.sight().await? };
    let (wish, runs) = (options::wish(run.params()), &before.item.version);
    if image.is_run_by(runs) && !wish.same {
        return Ok(before);
    }
    if let Some(from) = run.text("from").filter(|from| from != runs) {
        return Err(JobError::Conflict(format!("it runs {runs}, not {from}; plan again")));
    }
    let images = images(&run.state().config);
    let choice = Choice { images: &images, system: &before.seen.system, item: &before.item };
    let wish = Wish { to: run.text("image").map(str::to_owned), ..wish };
    decline_if(
        rules::of_bmc(&before.seen, run.params())
            .or(choice.pick(&wish).err())
            .or(choice.refusal(image, &wish)),
    )?;
    if image.restarts_host() {
        check_restart(machine, image, &before).await?;
    }
    rules::check_required(machine).await.and(Ok(before))
}

fn find<'a>(seen: &'a Seen, target: &str) -> Result<&'a Item, String> {
    let named = Vec::from_iter(
        seen.firmware.items.iter().filter(|item| item.is_named_by(&[target.to_owned()])),
    );
    match (seen.firmware.item(target), &named[..]) {
        (Some(item), _) | (None, &[item]) => Ok(item),
        (None, []) => Err(seen.firmware.obstacle.clone().unwrap_or(seen.no_such_target())),
        (None, [first, ..]) => {
            Err(format!("several targets have that name; give one, such as {}", first.target))
        }
    }
}

/// An image must not be written if its restart is certain to be declined.
async fn check_restart(
    machine: &Machine<'_>,
    image: &Image,
    before: &Before,
) -> Result<(), JobError> {
    if image.restart() == Restart::Outlet {
        decline_if(Rung::Outlet.step(machine.registry, machine.device, &before.sight).err())?;
    } else if before.seen.system.system.is_none() {
        return decline_if(Some(
            "it has no system to restart; set the image's `restart`".to_owned(),
        ));
    }
    members::check_named(machine, &machine.look(Question::Machine, &[]).await?)?;
    machine.hear(|| members::check_majority(machine, &[]).is_ok()).await;
    members::check_majority(machine, &[])?;
    decline_if(acts::in_use(machine).await?.map(|why| format!("{why}; see `busy`")))
}
