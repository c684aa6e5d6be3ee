"""ApiVersions: the first request of nearly every client.

It also says which protocol transactions have: 2 gives each a new epoch, so that whatever comes late is told from the
next one (KIP-890); and that there is the consumer protocol for groups (KIP-848).  Clients go by that, and older ones by
their own versions.
Rule: a client that is too new still gets an answer that it can read (version 0, error 35, all ranges: KIP-511).
Knows nothing of other requests but what the table in `apis` says.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final

from seatrial.server.kafka.context import Call
from seatrial.server.kafka.protocol.apis import APIS
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode

TRANSACTION_VERSION: Final = 2
GROUP_VERSION: Final = 1
LEVEL_ZERO_SINCE: Final = 4  # older clients reject a feature whose minimum level is 0, so Kafka omits it for them
_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9.-]*[a-zA-Z0-9])?")


def api_versions(call: Call) -> Any:
    """All served requests; INVALID_REQUEST for a client software name that Kafka would refuse as well."""
    request = call.request
    if call.version >= 3:
        name, version = request.client_software_name, request.client_software_version
        if not _SOFTWARE.fullmatch(name) or not _SOFTWARE.fullmatch(version):
            return message("ApiVersionsResponse").new(error_code=ErrorCode.INVALID_REQUEST)
        call.client.software = f"{name}/{version}"
    features = {}
    if call.backend.knows_transactions():
        features["transaction.version"] = TRANSACTION_VERSION
        if call.backend.knows_consumers():
            features["group.version"] = GROUP_VERSION
    return _response(ErrorCode.NONE, features, call.version)


def unsupported_api_versions() -> Any:
    """The answer, to be sent as version 0, to an ApiVersions request of a version that is not served."""
    return _response(ErrorCode.UNSUPPORTED_VERSION)


def _response(error: ErrorCode, features: Mapping[str, int] = MappingProxyType({}), version: int = 0) -> Any:
    codec = message("ApiVersionsResponse")
    api = codec.structure("ApiVersion")
    ranges = [
        api(api_key=int(row.key), min_version=row.min_advertised, max_version=row.max_served)
        for row in sorted(APIS.values(), key=lambda row: row.key)
    ]
    if not features:
        return codec.new(error_code=error, api_keys=ranges)
    finalized = codec.structure("FinalizedFeatureKey")
    levels = [
        finalized(name=name, max_version_level=level, min_version_level=level) for name, level in features.items()
    ]
    supported = codec.structure("SupportedFeatureKey")
    listed = features if version >= LEVEL_ZERO_SINCE else {}
    return codec.new(
        error_code=error,
        api_keys=ranges,
        supported_features=[supported(name=name, min_version=0, max_version=level) for name, level in listed.items()],
        finalized_features=levels,
        finalized_features_epoch=len(levels),  # features are only ever added, so their number serves as an epoch
    )
