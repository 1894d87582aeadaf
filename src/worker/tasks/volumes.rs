//! Surveys, measures and deletes a node's named volumes: its own, and through its Docker API those of its engine.

use std::io;
use std::path::{Path, PathBuf};

use super::{local_api, reach};
use crate::executor::access::Helpers;
use crate::oci::volumes::Volumes;
use crate::shim;
use skep_base::http::encode_path;
use skep_base::types::workload::image::own_digests;
use skep_base::types::workload::survey::{Query, Survey};
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::volumes::system::volume_targets;

pub struct NodeVolumes<'a> {
    pub data_dir: &'a Path,
    pub docker_socket: Option<&'a Path>,
    pub helpers: &'a Helpers,
}

impl NodeVolumes<'_> {
    pub fn survey(&self, mut query: Query) -> io::Result<Survey> {
        let images = std::mem::take(&mut query.images);
        let mut survey = reach::survey(self.helpers, query)?;
        for image in images {
            let inspect = |socket| local_api::call(socket, "GET", &format!("/images/{}/json", encode_path(&image)));
            // An optional engine that is absent has no images, and an engine refuses a name that is none.
            let Some(Ok(Some(found))) = self.docker_socket.map(inspect) else { continue };
            let declared = found["Config"]["Volumes"].as_object().into_iter().flat_map(|paths| paths.keys());
            let pulled = found["RepoDigests"].as_array().into_iter().flatten().filter_map(|it| it.as_str());
            let digests: Vec<_> = own_digests(&image, pulled).into_iter().map(str::to_owned).collect();
            survey.image_digests.extend((!digests.is_empty()).then(|| (image.clone(), digests)));
            survey.image_volumes.insert(image, volume_targets(declared));
        }
        Ok(survey)
    }

    /// What the volume or the claimed path takes on disk. `None` if the node has no such volume.
    pub fn size_bytes(&self, name: &str) -> io::Result<Option<u64>> {
        if let Some(path) = path_of(name) {
            return reach::disk_usage(self.helpers, path.into());
        }
        self.contents(name)?.map_or(Ok(None), |dir| reach::disk_usage(self.helpers, dir))
    }

    /// Returns the directory that has a volume's files, or `None` if the node has no such volume.
    pub fn contents(&self, name: &str) -> io::Result<Option<PathBuf>> {
        let own = Volumes::of(self.data_dir).contents(name).filter(|dir| dir.exists());
        own.map_or_else(|| self.of_engine(name), |dir| Ok(Some(dir)))
    }

    /// A volume that is not there is no error.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        // That API also has the volumes of built-in containers, and knows which of them are in use.
        if let Some(socket) = self.docker_socket {
            local_api::call(socket, "DELETE", &format!("/volumes/{}", encode_path(name)))?;
        }
        let own = Volumes::of(self.data_dir);
        if !own.dir(name)?.exists() {
            return Ok(());
        }
        if let Some(task) = shim::processes_with_volume(self.data_dir, name).first() {
            bail!("task {task} uses it");
        }
        own.discard(name).and_then(|()| reach::delete_discarded_volumes(self.helpers))
    }

    fn of_engine(&self, name: &str) -> io::Result<Option<PathBuf>> {
        let inspect = |socket| local_api::call(socket, "GET", &format!("/volumes/{}", encode_path(name)));
        let volume = self.docker_socket.map(inspect).transpose()?.flatten();
        Ok(volume.and_then(|volume| volume["Mountpoint"].as_str().map(PathBuf::from)))
    }
}
