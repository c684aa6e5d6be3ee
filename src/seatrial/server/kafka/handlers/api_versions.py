"""ApiVersions, the first request of nearly every client.

The response also advertises features. Transaction version 2 gives each transaction a new epoch, so that late data
cannot be mistaken for the next transaction's (KIP-890). Group version 1 is the consumer protocol (KIP-848). Older
clients ignore the features and rely on their API versions.

Invariant: a client that is too new still gets a response that it can read. That response has version 0, the error
UNSUPPORTED_VERSION and the supported version ranges (KIP-511).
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
LEVEL_ZERO_SINCE: Final = 4  # before this version, clients reject a feature with minimum level 0, so it is omitted
_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9.-]*[a-zA-Z0-9])?")


def api_versions(call: Call) -> Any:
    """Return all supported APIs, or INVALID_REQUEST for a client software name that Kafka would also reject."""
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
    """Return the response to an unsupported ApiVersions version. It must be encoded as version 0."""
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
