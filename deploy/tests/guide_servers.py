"""Stand-ins for AWS and for the load balancer. Both listen on loopback."""

import json
import ssl
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import boto3
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import make_server

POINT = "arn:aws:backup:eu-central-1:123456789012:recovery-point:1"
Application = Callable[..., Iterable[bytes]]


@contextmanager
def serving(application: Application, tls: ssl.SSLContext | None = None) -> Iterator[int]:
    """Yields the port."""
    server = make_server("127.0.0.1", 0, application, threaded=True, ssl_context=tls)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    try:
        yield server.port
    finally:
        server.shutdown()
        thread.join()


class Aws:
    """moto, plus fixed responses to the calls that it lacks. Those are recorded in `unsupported`."""

    def __init__(self) -> None:
        self._moto = DomainDispatcherApplication(create_backend_app)
        self.unsupported: dict[str, Any] = {}
        self.restored: dict[str, Any] = {}
        self.exit_code: int | None = 0
        # The Fargate vCPU quota of a new account.
        self.quota = 6.0

    def __call__(self, environ: dict[str, Any], start: Callable[..., object]) -> Iterable[bytes]:
        """Handles a WSGI request."""
        request = Request(environ)
        operation = request.headers.get("X-Amz-Target", "").split(".")[-1]
        if request.path.endswith("/recovery-points/"):
            self.unsupported["vault"] = request.path.split("/")[2]
            body = {"RecoveryPoints": [{"CreationDate": 0, "Status": "COMPLETED", "RecoveryPointArn": POINT}]}
        elif request.path == "/restore-jobs":
            self.unsupported["restore"] = json.loads(request.data)
            token = self.unsupported["restore"]["Metadata"]["CreationToken"]
            self.restored = boto3.client("efs").create_file_system(CreationToken=token)
            body = {"RestoreJobId": "job"}
        elif request.path == "/restore-jobs/job":
            body = {"Status": "COMPLETED", "CreatedResourceArn": self.restored["FileSystemArn"]}
        elif request.method == "PUT" and request.path.endswith(f"/file-systems/{self.restored.get('FileSystemId')}"):
            body = self.unsupported["update"] = json.loads(request.data)
        elif operation in {"GetServiceQuota", "RequestServiceQuotaIncrease"}:
            asked = json.loads(request.data)
            assert (asked["ServiceCode"], asked["QuotaCode"]) == ("fargate", "L-3032A538")
            # An increase is granted at once.
            self.quota = asked.get("DesiredValue", self.quota)
            body = {"Quota": {"Value": self.quota}}
        elif operation == "RunTask":
            self.unsupported["task"] = json.loads(request.data)
            body = {"tasks": [{"taskArn": "task", "lastStatus": "PROVISIONING"}]}
        elif operation == "DescribeTasks":
            body = {"tasks": [{"lastStatus": "STOPPED", "containers": [{"exitCode": self.exit_code}]}]}
        else:
            return self._moto(environ, start)
        return Response(json.dumps(body), content_type="application/json")(environ, start)


def balancer_tls(certificate: Path, key: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context


@Request.application
def echo(request: Request) -> Response:
    """Stands in for the cluster, and responds with what it was asked."""
    return Response(json.dumps([request.host, request.path, request.headers.get("api-key")]))
