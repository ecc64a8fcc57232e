//! The program `etcdutl`, the tool for a member's files: the crate `retcd-etcdutl`.

fn main() -> std::process::ExitCode {
    retcd_api::set_build(env!("RETCD_BUILD"));
    retcd_etcdutl::main()
}
