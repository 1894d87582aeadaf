# A mail server on the loopback that prints each e-mail as a line of JSON. It takes none without TLS and a login.
# The first port has STARTTLS and PLAIN. The second begins with TLS, and has LOGIN.
import asyncio, email, email.policy, json, ssl, sys
from aiosmtpd.smtp import SMTP, AuthResult


class Handler:
    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.strict)
        print(json.dumps({**dict(mail.items()), "text": mail.get_content()}), flush=True)
        return "250 OK"


def authenticate(server, session, envelope, mechanism, login):
    return AuthResult(success=(login.login, login.password) == (b"skep@shop.test", b"pass/word"), handled=False)


def protocol(**options):
    return lambda: SMTP(Handler(), hostname="mail.test", authenticator=authenticate, auth_required=True, **options)


async def main():
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain("mail.pem", "mail.key")
    starttls = protocol(tls_context=tls, require_starttls=True, auth_exclude_mechanism=["LOGIN"])
    # aiosmtpd counts only STARTTLS as TLS.
    smtps = protocol(auth_require_tls=False, auth_exclude_mechanism=["PLAIN"])
    loop = asyncio.get_running_loop()
    await loop.create_server(starttls, "127.0.0.1", int(sys.argv[1]))
    await loop.create_server(smtps, "127.0.0.1", int(sys.argv[2]), ssl=tls)
    print("ready", flush=True)
    await asyncio.Event().wait()


asyncio.run(main())
