"""Reads the login from Django's settings, and starts `quorlite` with it for `dbshell`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.db.backends.base.client import BaseDatabaseClient

from .. import _address, _settings

_FILE_OPTIONS = ("password_file", "ca_cert", "client_cert", "client_key")


def login_options(settings: dict[str, Any]) -> dict[str, Any]:
    """Returns OPTIONS with USER and PASSWORD."""
    # Django overrides only NAME for tests, so no other setting may specify the cluster.
    if settings["HOST"] or settings["PORT"] or "database" in settings["OPTIONS"]:
        raise ImproperlyConfigured(
            "Quorlite reads its address only from NAME, such as 'https://db1:4001,db2:4001'. "
            "Remove HOST, PORT and the option 'database'."
        )
    return {"user": settings["USER"], "password": settings["PASSWORD"], **settings["OPTIONS"]}


class DatabaseClient(BaseDatabaseClient):
    """The shell reaches the same nodes, as the same user, as the application."""

    executable_name = "quorlite"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: Sequence[str]
    ) -> tuple[list[str], dict[str, str]]:
        name, given = settings_dict["NAME"], login_options(settings_dict)
        address = _address.parse(str(name)) if name else _settings.load()
        address.override({option: given[option] for option in given.keys() & _address.OPTIONS})
        options = address.options

        first, *others = map(str, address.nodes)
        command = [cls.executable_name, "--host", first, "--prefix", address.path()]
        if others:
            command += ["--alternatives", ",".join(others)]
        if address.uses_tls:
            command += ["--scheme", "https"]
        if str(options.get("insecure")).lower() in ("true", "1"):
            command.append("--insecure")
        for option in _FILE_OPTIONS:
            if option in options:
                command += ["--" + option.replace("_", "-"), str(options[option])]

        if "token" in options and not {"-u", "--user"} & set(parameters):
            raise CommandError("The shell accepts no token. Specify a user: dbshell -- --user NAME")
        # Pass the login in the environment, because other users can read a command line. Disable
        # the client's configuration file, because it may specify another cluster.
        login = ":".join(options[part] for part in ("user", "password") if part in options)
        return [*command, *parameters], {"QUORLITE_USER": login, "QUORLITE_CONFIG": ""}
