//! Maps that are nearly full are one alert, although their writes are no events for a controller.

use super::*;
use skep_base::types::map::{MAX_TOTAL_BYTES, MAX_VALUE_BYTES, MapWrite};
use skep_base::types::object::Sensitive;
use skep_manager::maps;

/// Writes or removes the keys that take the maps from the first percentage of their limit to the second.
fn edit(world: &mut World, percent: [u64; 2], is_set: bool) {
    let [first, end] = percent.map(|percent| MAX_TOTAL_BYTES * percent / 100 / MAX_VALUE_BYTES as u64);
    for key in first..end {
        let edits = [(key.to_string(), is_set.then(|| Sensitive(vec![1; MAX_VALUE_BYTES])))].into();
        let write = MapWrite { map: "queue".to_owned(), edits, ..MapWrite::default() };
        world.commit(maps::write(&world.state(), &write).unwrap());
    }
}

#[test]
fn nearly_full_maps_open_an_alert_that_ends_when_keys_are_removed() {
    let mut world = swarm(1, &[]);
    edit(&mut world, [0, 78], true);
    check(&mut world, 10 * MINUTE, &[]);
    edit(&mut world, [78, 82], true);
    let alert = check(&mut world, 6 * MINUTE, &[(AlertKind::DiskFull, OPEN)]).remove(0);
    assert_eq!(alert.summary, "the maps use more than 80 % of their 64MiB");
    edit(&mut world, [78, 82], false);
    check(&mut world, 6 * MINUTE, &[(AlertKind::DiskFull, ENDED)]);
}
