import pytest
from zeolite_relay import temporary_relay


@pytest.fixture
def relay_url(request):
    seed = request.config.rootpath / "seed.jsonl"
    with temporary_relay("--seed", seed) as url:
        yield url
