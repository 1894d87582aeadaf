//! Promises 24 and 25: data that has begun anew is noticed, and nothing leaves the backups in silence.

use super::*;
use crate::base::types::workload::backup::loss::Continuity;

#[test]
fn the_first_copy_after_a_removal_or_a_release_is_marked_unless_a_restore_came_first() {
    let remove: fn(&mut Swarm) = |swarm| swarm.remove::<Claim>("data");
    let release: fn(&mut Swarm) = |swarm| swarm.put(&Claim { exists: false, ..swarm.claim("data") });
    for (lose, generation, expected) in
        [(remove, 0, Continuity::BegunAnew), (release, 0, Continuity::BegunAnew), (remove, 9, Continuity::Unknown)]
    {
        let (swarm, _) = &mut saved(&[]);
        let claim = swarm.claim("data");
        lose(swarm);
        assert_eq!(swarm.saves(DAY), NOTHING);
        swarm.change_leader();
        swarm.put(&Claim { generation, ..claim });
        for expected in [(MINUTE, expected), (DAY, Continuity::Continues)] {
            assert_eq!(swarm.saves(expected.0), [SAVE]);
            assert_eq!(last_save(swarm).volumes[0].continuity, expected.1);
        }
    }
}
