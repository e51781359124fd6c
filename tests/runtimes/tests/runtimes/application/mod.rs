//! The application of `docs/application.md`, from an upgrade through restarts and reboots to its removal,
//! and its move from podman's own driver.

mod checks;
mod life;
mod moving;
pub(crate) mod nginx;
mod outages;
mod several_hosts;
mod site;

mod slow {
    use super::life::assert_works_through_its_life;
    use super::moving::{assert_defaults_move, assert_moves_and_returns};
    use super::site::Setup;

    mod main_path {
        use super::*;

        #[test]
        fn with_podman_and_compose() {
            assert_works_through_its_life(Setup::Compose);
        }
    }

    #[test]
    fn on_several_hosts() {
        super::several_hosts::assert_runs_unattended();
    }

    #[test]
    fn with_quadlets() {
        assert_works_through_its_life(Setup::Quadlets);
    }

    #[test]
    fn with_rootless_podman() {
        assert_works_through_its_life(Setup::Rootless);
    }

    #[test]
    fn with_docker() {
        assert_works_through_its_life(Setup::Docker);
    }

    #[test]
    fn moves_with_compose() {
        assert_moves_and_returns(Setup::Compose);
    }

    #[test]
    fn moves_with_quadlets() {
        assert_moves_and_returns(Setup::Quadlets);
    }

    #[test]
    fn moves_with_rootless_podman() {
        assert_moves_and_returns(Setup::Rootless);
    }

    #[test]
    fn the_default_networks_move() {
        assert_defaults_move(Setup::Compose);
    }

    #[test]
    fn the_default_networks_move_with_rootless_podman() {
        assert_defaults_move(Setup::Rootless);
    }
}
