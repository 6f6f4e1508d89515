"""Serves the LocalRelay of nostr-sdk, with an LMDB store in the working directory."""

import argparse
import asyncio
from importlib import import_module

# By name, since the type checker runs without this package.
sdk = import_module("nostr_sdk")


class PayingMembersOnly(sdk.WritePolicy):  # type: ignore[name-defined, misc]
    async def admit_event(self, event: object, socket_addr: str) -> object:
        return sdk.WritePolicyResult.REJECT("for paying members")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int)
    parser.add_argument("--auth-dm", action="store_true", help="require a login for private messages")
    parser.add_argument("--paid", action="store_true", help="refuse every event")
    arguments = parser.parse_args()

    sdk.uniffi_set_event_loop(asyncio.get_running_loop())
    builder = sdk.LocalRelayBuilder().addr("127.0.0.1").port(arguments.port)
    builder = builder.database(await sdk.NostrLmdb.open("db"))
    if arguments.auth_dm:
        builder = builder.auth_dm(True)
    if arguments.paid:
        builder = builder.write_policy(PayingMembersOnly())
    relay = builder.build()
    await relay.run()
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
