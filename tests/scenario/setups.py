"""The deployments that the guides describe, on which the scenario test runs."""

from dataclasses import dataclass

NAS, USB = "/mnt/nas", "/mnt/usb"


@dataclass(frozen=True)
class Setup:
    name: str
    boxes: int
    # Where the disks of the targets are mounted. The first one outlasts a total loss.
    places: tuple[str, ...]
    is_encrypted: bool = False


STICK = Setup("stick", 1, (USB,))
DISKLESS = Setup("diskless", 1, (NAS,))
TWO = Setup("two", 2, (NAS,))
THREE = Setup("three", 3, (NAS, USB), is_encrypted=True)
SETUPS = (THREE, TWO, DISKLESS, STICK)
