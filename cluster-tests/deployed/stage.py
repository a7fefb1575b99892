"""Everything that an event can act on."""

from collections.abc import Callable
from dataclasses import dataclass

from deployed.application import Application
from deployed.cluster import Cluster
from deployed.history import History
from deployed.parallel import for_each
from deployed.survey import Surveyor
from deployed.traffic import Traffic
from deployed.workstation import Operator


@dataclass
class Stage:
    cluster: Cluster
    history: History
    operator: Operator
    surveyor: Surveyor
    traffic: Traffic
    applications: list[Application]

    def in_each_application(self, work: Callable[[Application], object]) -> None:
        for_each(self.applications, work)

    def base_groups(self) -> list[str]:
        return [group for one in self.applications for group in (one.billing, one.shipping)]

    def kill_drivers(self) -> None:
        consumers = [consumer for one in self.applications for consumer in one.consumers]
        for driver in (*self.traffic.producers.values(), *(consumer.driver for consumer in consumers)):
            driver.kill()
