//! TAP devices, which only Linux has. Elsewhere, the type has no values and creating one fails.

#[cfg(target_os = "linux")]
pub(super) use tokio_tun::Tun as Tap;

#[cfg(target_os = "linux")]
pub(super) fn create(name: &str) -> Result<Tap, String> {
    let devices = tokio_tun::TunBuilder::new().name(name).tap().build();
    let device = devices.map_err(|error| error.to_string())?.pop();
    Ok(device.ok_or("the device has no queue")?)
}

#[cfg(not(target_os = "linux"))]
pub(super) enum Tap {}

#[cfg(not(target_os = "linux"))]
pub(super) fn create(_name: &str) -> Result<Tap, String> {
    Err("virtual networks need Linux".to_owned())
}

#[cfg(not(target_os = "linux"))]
impl Tap {
    pub(super) async fn recv(&self, _frame: &mut [u8]) -> std::io::Result<usize> {
        match *self {}
    }

    pub(super) async fn send(&self, _frame: &[u8]) -> std::io::Result<usize> {
        match *self {}
    }
}
