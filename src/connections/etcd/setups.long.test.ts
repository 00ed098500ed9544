/** Tests etcd in configurations that operators use: with authentication, with TLS, and with a low limit on concurrent streams. */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { inspect } from 'node:util'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { temporaryFolder } from '../../../test/cli/headrace.ts'
import { etcdDecisions, etcdLocks } from '../../entries/etcd.ts'
import { createLocks, type Locks } from '../../components/lock/index.ts'
import { pause } from '../../std/async/backoff.ts'
import { addEtcdUser, etcdctl, type Server, serverMissing, startEtcd } from '../../../test/support/dev-servers/servers.ts'
import { withoutPolling } from '../../../test/support/lock/without-polling.ts'

const missing = serverMissing('etcd') ?? serverMissing('openssl')
const password = 's3cr@t/#'

function locksAt(url: string, prefix?: string): Locks {
  const locks = createLocks(etcdLocks({ url, prefix, timeoutMs: 20_000 }), withoutPolling)
  onTestFinished(() => locks.close())
  return locks
}

async function started(...options: Parameters<typeof startEtcd>): Promise<Server> {
  const server = await startEtcd(...options)
  onTestFinished(() => server.stop())
  return server
}

/**
 * Passes a lock from one client to a waiting client. This exercises every etcd feature that locks use: leases,
 * transactions and a watch.
 */
async function handOver(from: Locks, to: Locks): Promise<void> {
  const lease = await from.acquire('key')
  const waiting = to.acquire('key')
  await expect.poll(() => to.counts.waiting).toBe(1)
  await lease.release()
  await (await waiting).release()
}

describe.skipIf(missing !== null)(`etcd${missing === null ? '' : ` (${missing})`}`, () => {
  const folder = temporaryFolder()
  const file = (name: string): string => join(folder.path, name)
  const as = (server: Server, secret = password): string => server.url.replace('//', `//app:${encodeURIComponent(secret)}@`)

  function certify(name: string, ...more: string[]): void {
    const made = ['-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes', '-subj', `/CN=${name}`]
    execFileSync('openssl', ['req', ...made, '-out', file(`${name}.crt`), '-keyout', file(`${name}.key`), ...more], { stdio: 'ignore' })
  }

  beforeAll(() => {
    certify('authority')
    const signed = ['-CA', file('authority.crt'), '-CAkey', file('authority.key'), '-addext', 'basicConstraints=CA:false']
    certify('server', ...signed, '-addext', 'subjectAltName=IP:127.0.0.1')
    certify('app', ...signed)
    execFileSync('openssl', ['ec', '-in', file('app.key'), '-pubout', '-out', file('app.pub')], { stdio: 'ignore' })
  })
  afterAll(() => folder.drop())

  it('with authentication refuses a wrong or missing password and a forbidden prefix, and errors show no password', async () => {
    const server = await started()
    await addEtcdUser(password, (...args) => etcdctl(server, ...args))
    for (const [locks, message] of [
      [locksAt(as(server, 'wr0ng')), /refused the user or password/],
      [locksAt(server.url), /requires a user|denied permission/],
      [locksAt(as(server), 'other/'), /needs readwrite on the prefix/],
    ] as const) {
      const error: unknown = await locks.acquire('key').catch((thrown: unknown) => thrown)
      expect(error).toMatchObject({ code: 'engine-refused', message: expect.stringMatching(message) })
      expect(inspect(error, { depth: 9 })).not.toMatch(/wr0ng|s3cr/)
    }
    await using log = etcdDecisions('log', { url: as(server), timeoutMs: 20_000 })
    await log.decideAbort('a_1', [])
    expect(await log.decisions('', 10)).toHaveLength(1)
    await log.forget(['a_1'])
  })

  it.each(['simple', 'jwt'])(
    'with %s tokens keeps working after the tokens expire, after permissions change, and after a restart',
    async (kind) => {
      const jwt = `jwt,pub-key=${file('app.pub')},priv-key=${file('app.key')},sign-method=ES256,ttl=3s`
      const server = await started({ args: kind === 'jwt' ? ['--auth-token', jwt] : ['--auth-token-ttl', '2'] })
      const [one, other] = [locksAt(as(server)), locksAt(as(server))]
      await handOver(one, other)
      await addEtcdUser(password, (...args) => etcdctl(server, ...args))
      await handOver(one, other)
      await pause(4_000)
      await handOver(other, one)
      await etcdctl(server, '--user', 'root:root', 'role', 'add', 'another')
      await handOver(one, other)
      await server.restart({ hard: true })
      await handOver(one, other)
    },
  )

  it("with TLS has its certificate verified, requires a client certificate, and uses that certificate's name as the user", async () => {
    const own = ['--cert-file', file('server.crt'), '--key-file', file('server.key')]
    const server = await started({ secure: true, args: [...own, '--client-cert-auth', '--trusted-ca-file', file('authority.crt')] })
    const trusted = `sslrootcert=${file('authority.crt')}`
    const client = `sslcert=${file('app.crt')}&sslkey=${file('app.key')}`
    const files = ['--cacert', file('authority.crt'), '--cert', file('app.crt'), '--key', file('app.key')]
    await addEtcdUser(password, (...args) => etcdctl(server, ...files, ...args))
    const url = `${server.url}?${trusted}&${client}`
    await handOver(locksAt(url), locksAt(url))
    await expect(locksAt(url, 'other/').tryAcquire('key')).rejects.toMatchObject({ code: 'engine-refused' })
    const { url: misnamed } = await started({ secure: true, args: ['--cert-file', file('app.crt'), '--key-file', file('app.key')] })
    for (const [wrong, message] of [
      [server.url, /add sslmode=require/],
      [`${server.url}?${client}`, /not trusted here/],
      [`${server.url}?${trusted}`, /sslcert=FILE/],
      [`${misnamed}?${trusted}&${client}`, /certificate for another host/],
    ] as const)
      await expect(locksAt(wrong).tryAcquire('key'), wrong).rejects.toMatchObject({
        code: 'engine-unavailable',
        message: expect.stringMatching(message),
      })
    expect(await locksAt(`${misnamed}?${trusted}&${client}&sslmode=verify-ca`).tryAcquire('key')).not.toBe(null)
  })

  it('with a limit of four concurrent streams serves over a thousand concurrent callers', async () => {
    const server = await started({ args: ['--max-concurrent-streams', '4'] })
    const locks = locksAt(server.url)
    const leases = await Promise.all(Array.from({ length: 1_100 }, (_, key) => locks.tryAcquire(`key:${key}`)))
    expect(leases).not.toContain(null)
    // Listing this many locks needs more than one page of results.
    expect(await locks.list({ max: 2_000 })).toHaveLength(1_100)
    await handOver(locks, locksAt(server.url))
  })
})
