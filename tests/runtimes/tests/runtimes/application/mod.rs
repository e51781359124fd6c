//! The application of `docs/application.md`, from an upgrade through restarts and reboots to its removal.

mod checks;
mod life;
pub(crate) mod nginx;
mod site;

mod slow {
    use super::life::assert_works_through_its_life;
    use super::site::Setup;

    mod main_path {
        use super::*;

        #[test]
        fn with_podman_and_compose() {
            assert_works_through_its_life(Setup::Compose);
        }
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
}
