"""The published schemas refuse what the daemon refuses, by an independent validator."""

import ssl

import httpx
import pytest
import tiebeam
from jsonschema import Draft202012Validator

from lab.cluster import PASSWORD, PATIENCE


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster()
    cluster.output("device_set", devices="m1", address=cluster.nodes[0].host)
    return cluster


@pytest.fixture(scope="module")
def document(cluster):
    return cluster.client.call("rpc.discover", [])


@pytest.fixture(scope="module")
def schemas(document):
    """Those of the jobs. The others describe results, and their names have capitals."""
    return {name: it for name, it in document["components"]["schemas"].items() if name.islower()}


def values_outside(schema):
    if "enum" in schema:
        yield "nonsense"
    if "minimum" in schema:
        yield schema["minimum"] - 1
    if "maximum" in schema:
        yield schema["maximum"] + 1


def refused_field(cluster, job, params):
    """The field that the daemon refuses in a dry run, if any."""
    try:
        cluster.client.start(job, params, dry_run=True)
    except tiebeam.InvalidParameter as refusal:
        return refusal.field
    return None


def test_every_job_has_a_schema_that_its_examples_fit(cluster, document, schemas):
    assert sorted(schemas) == cluster.client.call("job_list", [])
    job_exec = next(method for method in document["methods"] if method["name"] == "job_exec")
    name, kwargs = (param["schema"] for param in job_exec["params"])
    assert name["enum"] == sorted(schemas)
    validator = Draft202012Validator(kwargs | {"components": document["components"]})
    assert validator.is_valid({"params": {"path": "app/x", "value": 1}, "wait_s": 1.5})
    assert not validator.is_valid({"params": {"nonsense": 1}})
    for schema in schemas.values():
        Draft202012Validator.check_schema(schema)
        for example in schema["examples"]:
            Draft202012Validator(schema).validate(example)


def test_the_daemon_refuses_each_value_outside_an_enum_or_a_bound(cluster, schemas):
    count = 0
    for job, schema in schemas.items():
        for name, own in schema["properties"].items():
            params = dict(schema["examples"][0])
            for value in values_outside(own):
                assert refused_field(cluster, job, params | {name: value}) == name, (job, value)
                count += 1
    assert count > 100
    print(f"{count} values outside the schemas are refused")


def maps_in(value):
    if isinstance(value, dict):
        yield value
        value = [it for key, it in value.items() if key not in ("examples", "default")]
    for member in value if isinstance(value, list) else []:
        yield from maps_in(member)


def test_the_document_suits_a_generator_of_clients(document):
    """These are the needs of `@open-rpc/typings` 1.13.1."""
    types = [(it.get("type"), it) for it in maps_in(document)]
    lists = [(kinds, it) for kinds, it in types if isinstance(kinds, list)]
    arrays = [it for kind, it in types if kind == "array"]
    arrays += [it for kinds, it in lists if "array" in kinds]
    assert arrays and not [it for it in arrays if "items" not in it]
    assert not [it for kinds, it in lists if len(kinds) == 1]
    # Each method and each title becomes the name of a type.
    titles = {it.get("title") for it in document["components"]["schemas"].values()}
    assert not titles & {it["name"].title().replace("_", "") for it in document["methods"]}


def test_the_document_describes_each_key_of_a_result(cluster, document):
    def assert_described(schema, value):
        Draft202012Validator(schema).validate(value)
        assert set(value) <= set(schema["properties"])

    def call(name, *params):
        method = next(it for it in document["methods"] if it["name"] == name)
        title = method["result"]["schema"]["$ref"].removeprefix("#/components/schemas/")
        schema, result = document["components"]["schemas"][title], cluster.client.call(name, params)
        assert_described(schema, result)
        return schema, result

    change = {"params": {"path": "app/typed/seal", "value": "word"}}
    cluster.output("config_schema_set", path="app/typed/seal", schema={"secret": True})
    for options in ({"dry_run": True}, {}, {"params": change["params"] | {"expect_revision": 1}}):
        schema, result = call("job_exec", "config_set", change | options)
        call("job_result", result["result_jobid"])
    assert result["result_code"] and "result_code" in schema["required"]
    schema, result = call("values", {"paths": ["app/typed", "app/absent"], "reveal": True})
    for entry in result["paths"].values():
        assert_described(schema["properties"]["paths"]["additionalProperties"], entry)


@pytest.mark.parametrize(
    ("method", "path", "name", "good", "bad"),
    [
        ("get", "/status", "format", ["json", "html"], ["", "xml"]),
        ("get", "/status", "max_age_s", [0, 3600], [-1, 3601]),
        ("get", "/status", "timeout_s", [1, 55], [0, 56]),
        ("get", "/status", "h", ["m1"], ["", " ,", "m\t1"]),
        ("get", "/status", "sort", ["-device"], [""]),
        ("post", "/jobs", "tc_worker_id", ["m1"], ["", "all", "m[1-2]"]),
        ("post", "/jobs", "request_id", ["a-1"], ["", ",", "a b", "a" * 65]),
    ],
)
def test_openapi_and_the_routes_agree(cluster, method, path, name, good, bad):
    tls = ssl.create_default_context(cafile=cluster.ca_file)
    base = f"{cluster.nodes[0].url}/api/v1"
    options = {"auth": ("admin", PASSWORD), "verify": tls, "trust_env": False, "timeout": PATIENCE}
    with httpx.Client(base_url=base, **options) as http:
        operation = http.get("/openapi.json").json()["paths"][path][method]
        schema = next(one["schema"] for one in operation["parameters"] if one["name"] == name)
        usual = {"tc_worker_id": "m1", "task_name": "ping"} if method == "post" else {}
        for value in good + bad:
            status = http.request(method, path, params=usual | {name: value}).status_code
            assert (status < 400) == (value in good), (value, status)
            assert Draft202012Validator(schema).is_valid(value) == (value in good), value
