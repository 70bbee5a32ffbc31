//! The shard with everything real but the controller, whose part the tests play: engines, disks,
//! NBD clients over the Unix socket, and a second shard behind TCP.

mod block_status;
mod clients;
mod costs;
mod devices;
mod dialling;
mod faulty;
mod idle_sockets;
mod leaving;
mod letting_go;
mod opening;
mod pair;
mod reserving;
mod rig;
mod secured;
mod tap;
mod volumes;
mod zeroes;
