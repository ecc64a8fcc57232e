//! The program `etcdctl`, the command line client: the crate `retcd-etcdctl`.

fn main() -> std::process::ExitCode {
    retcd_api::set_build(env!("RETCD_BUILD"));
    retcd_etcdctl::main()
}
