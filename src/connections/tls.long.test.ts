import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, chownSync, copyFileSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { createServer as createHttpsServer } from 'node:https'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { temporaryFolder } from '../../test/support/apps.ts'
import { startBalancer } from '../components/balance/start.ts'
import { MemcachedConnection } from '../components/cache/memcached/connection.ts'
import { queryServer } from '../tools/cli/demo/read-sale-state.ts'
import { runPreflight } from '../tools/cli/load/preflight.ts'
import { createTransport } from '../tools/cli/load/transport.ts'
import { requestNode } from '../tools/cli/shell/node-requests.ts'
import { mysql } from '../databases/mysql/database.ts'
import type { ParticipantHandle } from '../databases/participant-contract.ts'
import { postgres } from '../databases/postgres/database.ts'
import { retryWhileUnavailable } from '../home/servers/recovery.ts'
import { accept, command, defineApp } from '../entries/index.ts'
import { postgresLocks } from '../components/lock/postgres/engine.ts'
import { postgresQueue } from '../components/queue/postgres/engine.ts'
import { rabbitmqQueue } from '../components/queue/rabbitmq/engine.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import {
  freePort,
  type Server,
  serverMissing,
  startMariadb,
  startMemcached,
  startPostgres,
  startRabbitmq,
  startRedis,
} from '../../test/support/dev-servers/servers.ts'
import { createHttpClient } from '../components/transaction/http/client.ts'
import { ConnectionPool } from './postgres/connection-pool.ts'
import { postgresSettings } from './postgres/url.ts'
import { RedisConnection } from './redis/connection.ts'

const missing = (['postgres', 'mariadb', 'redis', 'memcached', 'rabbitmq', 'openssl'] as const).map(serverMissing).find(Boolean) ?? null
const timeoutMs = 20_000
const servers: Server[] = []
/** The URL at which each server accepts TLS connections. */
const urls = { postgres: '', mysql: '', redis: '', memcached: '', rabbitmq: '' }
let folder = ''
let admin: pg.Client

const file = (name: string): string => join(folder, name)
const trusted = (): string => `sslrootcert=${file('authority.crt')}`

function certify(name: string, ...more: string[]): void {
  const made = ['-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes', '-subj', `/CN=${name}`]
  execFileSync('openssl', ['req', ...made, '-out', file(`${name}.crt`), '-keyout', file(`${name}.key`), ...more], { stdio: 'ignore' })
}

/**
 * Certificates that are not valid today, by the suffix of their file name. Each entry has the start and end of the
 * validity period, the expected error message, and the expected remedy.
 */
const times = {
  expired: ['20000101000000Z', '20010101000000Z', 'has an expired certificate', 'Renew the certificate or its CA certificate'],
  early: ['20900101000000Z', '20910101000000Z', 'has a certificate that is not yet valid', 'Correct the clock'],
} as const

/**
 * Creates a self-signed copy of the certificate `of` with another validity period, and returns its path. Only
 * `openssl ca` accepts both dates in every OpenSSL version.
 */
function redate(of: string, name: keyof typeof times): string {
  const [from, to] = times[name]
  const out = file(`${of}-${name}.crt`)
  const policy = '[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\nrand_serial=yes\ncopy_extensions=copy\npolicy=any\n'
  writeFileSync(file('ca.cnf'), `${policy}[any]\ncommonName=supplied\n`)
  writeFileSync(file('index'), '')
  const openssl = (words: string): unknown => execFileSync('openssl', words.split(' '), { cwd: folder, stdio: 'ignore' })
  openssl(`req -new -key ${of}.key -subj /CN=${of} -addext basicConstraints=CA:true -out request`)
  openssl(
    `ca -batch -config ca.cnf -selfsign -md sha256 -keyfile ${of}.key -startdate ${from} -enddate ${to} -in request -out ${of}-${name}.crt`,
  )
  return out
}

async function started<Started extends Server>(starting: Promise<Started>): Promise<Started> {
  const server = await starting
  servers.push(server)
  return server
}

async function startAll(): Promise<void> {
  const [authority, certificate, key] = [file('authority.crt'), file('server.crt'), file('server.key')]
  const [redisPort, rabbitmqPort] = [await freePort(), await freePort()]
  const redisFiles = ['--tls-cert-file', certificate, '--tls-key-file', key, '--tls-auth-clients', 'no']
  const [database, mariadb, memcached] = await Promise.all([
    started(startPostgres()),
    started(startMariadb({ settings: { ssl_ca: authority, ssl_cert: certificate, ssl_key: key } })),
    started(startMemcached({ args: ['-Z', '-o', `ssl_chain_cert=${certificate},ssl_key=${key}`] })),
    started(startRedis({ args: ['--tls-port', String(redisPort), ...redisFiles] })),
    started(
      startRabbitmq({
        settings: { 'listeners.ssl.1': `127.0.0.1:${rabbitmqPort}`, 'ssl_options.certfile': certificate, 'ssl_options.keyfile': key },
      }),
    ),
  ])
  Object.assign(urls, {
    postgres: database.url,
    mysql: mariadb.url,
    memcached: memcached.url,
    redis: `redis://127.0.0.1:${redisPort}`,
    rabbitmq: `amqp://127.0.0.1:${rabbitmqPort}`,
  })
  const { uid, gid } = statSync(database.directory)
  for (const name of ['server.crt', 'server.key']) {
    copyFileSync(file(name), join(database.directory, name))
    chownSync(join(database.directory, name), uid, gid)
    chmodSync(join(database.directory, name), 0o600)
  }
  const rules = join(database.directory, 'pg_hba.conf')
  const own = 'host all bound 127.0.0.1/32 scram-sha-256\nhostnossl all only_tls 127.0.0.1/32 reject\n'
  writeFileSync(rules, own + readFileSync(rules, 'utf8'))
  admin = new pg.Client(database.url)
  await admin.connect()
  await admin.query(`create role only_tls superuser login; create role bound login password 'bound'`)
  await admin.query('alter system set ssl = on')
  await admin.query('select pg_reload_conf()')
  await vi.waitUntil(async () => (await admin.query('show ssl')).rows[0].ssl === 'on', timeoutMs)
}

/**
 * Starts a relay to the same server at 127.0.0.2, an address that the server's certificate does not cover. `firsts`
 * collects the first bytes that each connection sends.
 */
async function elsewhere(url: string): Promise<{ readonly url: string; readonly firsts: Buffer[]; cut(): void }> {
  const { host, port } = new URL(url)
  const firsts: Buffer[] = []
  const sockets: Socket[] = []
  const relay = createServer((near) => {
    const far = connect(Number(port), '127.0.0.1')
    sockets.push(near, far)
    for (const socket of [near, far]) socket.on('error', () => {})
    near.once('data', (first: Buffer) => firsts.push(first))
    near.pipe(far).pipe(near)
  }).listen(0, '127.0.0.2')
  const cut = (): void => {
    for (const socket of sockets) socket.destroy()
  }
  onTestFinished(() => {
    relay.close()
    cut()
  })
  await once(relay, 'listening')
  return { url: url.replace(host, `127.0.0.2:${(relay.address() as AddressInfo).port}`), firsts, cut }
}

async function using<Open extends { close(): Promise<void> }, T>(open: Open, work: (open: Open) => Promise<T>): Promise<T> {
  try {
    return await work(open)
  } finally {
    await open.close()
  }
}

const cipherOnMysql = "select variable_value <> '' as yes from information_schema.session_status where variable_name = 'ssl_cipher'"
const cipherOnPostgres = 'select ssl as yes from pg_stat_ssl where pid = pg_backend_pid()'
const isYes = (rows: unknown): boolean => Number((rows as { yes: unknown }[])[0]?.yes) === 1

const query = async (handle: ParticipantHandle, text: string): Promise<boolean> =>
  using(await handle.connect(), async ({ reader }) => isYes(await reader.sql(Object.assign([text], { raw: [text] }))))

/**
 * Resolves with true if the call succeeds. On a port or account that accepts only TLS, success proves that the
 * connection was encrypted.
 */
const succeeds = (call: Promise<unknown>): Promise<boolean> => call.then(() => true)
const onlyTls = (url: string): string => url.replace('postgres@', 'only_tls@')
const topic = { name: 'orders', partitions: 1, groups: ['main'], messagesMax: 10 }

/**
 * The components that accept a URL. Each function makes one call, and returns true if the server confirms that the
 * connection was encrypted.
 */
const places = {
  'a MySQL database': ['mysql', (url) => query(mysql('wallet', { url, connectTimeoutMs: timeoutMs }), cipherOnMysql)],
  'a PostgreSQL database': ['postgres', (url) => query(postgres('stock', { url, connectTimeoutMs: timeoutMs }), cipherOnPostgres)],
  'locks on PostgreSQL': [
    'postgres',
    (url) => using(postgresLocks({ url: onlyTls(url), timeoutMs }), (locks) => succeeds(locks.release('key', 'id'))),
  ],
  'a queue on PostgreSQL': [
    'postgres',
    (url) => using(postgresQueue({ url: onlyTls(url), timeoutMs }), (queue) => succeeds(queue.topics())),
  ],
  'Redis': [
    'redis',
    (url) =>
      using(new RedisConnection({ url, timeoutMs, connectTimeoutMs: timeoutMs }), (redis) =>
        succeeds(redis.call('a ping', (client) => client.ping())),
      ),
  ],
  'Memcached': ['memcached', (url) => using(new MemcachedConnection({ url, timeoutMs }), (memcached) => succeeds(memcached.get('key')))],
  'RabbitMQ': ['rabbitmq', (url) => using(rabbitmqQueue({ url, timeoutMs }), (queue) => succeeds(queue.declare(topic)))],
} satisfies Record<string, [keyof typeof urls, (url: string) => Promise<boolean>]>

const [, onMysql] = places['a MySQL database']
const [, onPostgres] = places['a PostgreSQL database']

async function refusal(call: Promise<unknown>, code = 'engine-unavailable'): Promise<string> {
  const error = (await call.then(
    (encrypted) => ({ message: `It connects; encrypted: ${encrypted}.` }),
    (thrown: unknown) => thrown,
  )) as HeadraceError
  expect(error.code, error.message).toBe(code)
  return error.message
}

describe.skipIf(missing !== null)(`TLS settings in a URL${missing === null ? '' : ` (${missing})`}`, () => {
  beforeAll(async () => {
    folder = mkdtempSync(join(tmpdir(), 'headrace-tls-'))
    certify('authority')
    certify('stranger')
    const signed = ['-CA', file('authority.crt'), '-CAkey', file('authority.key'), '-addext', 'basicConstraints=CA:false']
    // The certificate includes 'localhost', because a client that gets no server name for an IP address compares the certificate
    // with that name.
    certify('server', ...signed, '-addext', 'subjectAltName=IP:127.0.0.1,DNS:localhost')
    certify('client', ...signed)
    await startAll()
  })

  afterAll(async () => {
    await admin?.end()
    await Promise.all(servers.map((server) => server.stop()))
    rmSync(folder, { recursive: true, force: true })
  })

  describe.each(Object.entries(places))('for %s', (_, [server, isEncrypted]) => {
    it('encrypts the connection with every supported way to request TLS in the URL', async () => {
      const authority = file('authority.crt')
      for (const query of [
        `sslmode=require&${trusted()}`,
        `ssl-mode=REQUIRED&ssl-ca=${authority}`,
        `sslaccept=strict&sslcert=${authority}`,
        `ssl=${encodeURIComponent(JSON.stringify({ ca: readFileSync(authority, 'utf8') }))}`,
        'sslmode=no-verify',
      ])
        expect(await isEncrypted(`${urls[server]}?${query}`), query).toBe(true)
    })

    it('refuses a certificate that no trusted authority has signed, and names the remedy', async () => {
      for (const query of ['sslmode=require', 'ssl=true', 'sslrootcert=system', `sslrootcert=${file('stranger.crt')}`])
        expect(await refusal(isEncrypted(`${urls[server]}?${query}`))).toMatch(/not trusted.*sslrootcert=FILE/)
    })

    it.each(['expired', 'early'] as const)('reports the cause and the remedy for a certificate that is %s', async (name) => {
      const url = `${urls[server]}?sslmode=require&sslrootcert=${redate('authority', name)}`
      const [message, remedy] = times[name].slice(2)
      expect(await refusal(isEncrypted(url))).toMatch(new RegExp(`${message}: .*${remedy}`))
    })

    it('refuses a certificate for another address, unless the URL has sslmode=verify-ca', async () => {
      const { url } = await elsewhere(urls[server])
      expect(await refusal(isEncrypted(`${url}?sslmode=require&${trusted()}`))).toMatch(/another host.*127\.0\.0\.2.*verify-ca/)
      expect(await isEncrypted(`${url}?sslmode=verify-ca&${trusted()}`)).toBe(true)
    })
  })

  it.each([
    ['expired', 'certificate has expired'],
    ['early', 'certificate is not yet valid'],
  ] as const)('reports the cause if the certificate of a node or an HTTP service is %s', async (name, message) => {
    const server = createHttpsServer({ cert: readFileSync(redate('stranger', name)), key: readFileSync(file('stranger.key')) })
    onTestFinished(() => void server.close())
    await once(server.listen(0, '127.0.0.1'), 'listening')
    const url = `https://127.0.0.1:${(server.address() as AddressInfo).port}`
    const expected = { message: expect.stringContaining(message), hint: expect.stringContaining(times[name][3]) }
    await expect(requestNode({ url }, 'GET', '/admin/status')).rejects.toMatchObject(expected)
    await using(createTransport({ urls: [url], connections: 1, requestTimeoutMs: timeoutMs }), (transport) =>
      expect(runPreflight(transport, url, { command: null, query: null })).rejects.toMatchObject(expected),
    )
    await expect(startBalancer({ program: 'haproxy', nodes: [url] })).rejects.toThrow(message)
    await using(createHttpClient({ allow: [url], retriesMax: 0 }), (client) =>
      expect(client.call({ url, gid: 'g', branch: 'b', operation: 'action', attempt: 1, idempotencyKey: 'k' })).rejects.toThrow(message),
    )
  })

  it('does not use TLS if the URL does not request it', async () => {
    for (const query of ['', '?sslmode=disable', '?useSSL=false&connection_limit=5']) {
      expect(await onMysql(urls.mysql + query)).toBe(false)
      expect(await onPostgres(urls.postgres + query)).toBe(false)
    }
  })

  it('uses TLS for the schemes rediss: and amqps:, also in upper case', async () => {
    const [redis, rabbitmq] = [urls.redis.replace('redis:', 'REDISS:'), urls.rabbitmq.replace('amqp:', 'AMQPS:')]
    expect(await refusal(places.Redis[1](redis))).toContain('not trusted')
    expect(await refusal(places.RabbitMQ[1](rabbitmq))).toContain('not trusted')
    const own = rabbitmqQueue({ url: rabbitmq, tls: { ca: readFileSync(file('authority.crt')) } })
    expect(await using(own, (queue) => succeeds(queue.declare(topic)))).toBe(true)
  })

  it('follows PGSSLMODE if the URL has no TLS setting', async () => {
    onTestFinished(() => void vi.unstubAllEnvs())
    vi.stubEnv('PGSSLMODE', 'REQUIRE')
    expect(await refusal(onPostgres(urls.postgres))).toContain('not trusted')
    expect(await onPostgres(`${urls.postgres}?sslmode=disable`)).toBe(false)
  })

  it('logs in to PostgreSQL with channel binding', async () => {
    const url = `${urls.postgres.replace('postgres@', 'bound:bound@')}?channel_binding=require&${trusted()}`
    const client = new pg.Client(postgresSettings('it', url)())
    // The server does not report how a session authenticated, so read the mechanism from the client.
    const mechanism = once(client.connection, 'authenticationSASLContinue').then(() => Reflect.get(client, 'saslSession').mechanism)
    await client.connect()
    await client.end()
    expect(await mechanism).toBe('SCRAM-SHA-256-PLUS')
  })

  it('trusts only the authorities of a mysql2 SSL profile if the URL names that profile', async () => {
    expect(await refusal(onMysql(`${urls.mysql}?ssl=Amazon%20RDS`))).toContain('not trusted')
  })

  it("presents the client certificate, also for migrations and for the demo's queries", async () => {
    const root = await createConnection(urls.mysql)
    await root.query("grant all on test.* to 'certified'@'127.0.0.1' identified by 'secret' require x509")
    await root.end()
    const without = `${urls.mysql.replace('root@', 'certified:secret@')}?${trusted()}`
    const url = `${without}&sslcert=${file('client.crt')}&sslkey=${file('client.key')}`
    expect(await refusal(onMysql(without), 'engine-refused')).toContain('sslcert')
    expect(await onMysql(url)).toBe(true)
    await using(await mysql('wallet', { url }).connect(), (wallet) => wallet.migrate())
    expect(isYes(await queryServer(url, cipherOnMysql))).toBe(true)
    const other = await mysql('wallet', { url: (await elsewhere(url)).url }).connect()
    expect(await refusal(using(other, (wallet) => wallet.migrate()))).toContain('another host')
  })

  it('rereads a renewed certificate file for the next connection, and uses the old content while the file is missing', async () => {
    const renewed = file('renewed.crt')
    copyFileSync(file('stranger.crt'), renewed)
    await using(await postgres('stock', { url: `${urls.postgres}?sslrootcert=${renewed}` }).connect(), async ({ reader }) => {
      rmSync(renewed)
      expect(await refusal(reader.sql`select 1`)).toContain('not trusted')
      copyFileSync(file('authority.crt'), renewed)
      expect(await reader.sql`select 1 as one`).toEqual([{ one: 1 }])
    })
  })

  it.each([
    ['mysql', mysql],
    ['postgres', postgres],
  ] as const)(
    'fails the start immediately for an untrusted certificate, but blames no command if the check fails later: %s',
    async (server, database) => {
      const authority = file(`${server}-authority.crt`)
      const { url, firsts, cut } = await elsewhere(urls[server])
      const store = database('store', { url: `${url}?sslmode=verify-ca&sslrootcert=${authority}` })
      const ping = command('ping', {
        input: z.null(),
        key: () => 'k',
        databases: { store },
        retries: 0,
        timeoutMs: 20_000,
        run: async ({ databases }) => accept((await databases.store.sql`select 1 as one`).length),
      })
      const dataDir = temporaryFolder()
      const newApp = () => defineApp({ name: 'renewed', commands: [ping], dataDir, databaseWaitMs: 3_600_000 })
      copyFileSync(file('stranger.crt'), authority)
      expect(await refusal(newApp().start())).toContain('not trusted')
      copyFileSync(file('authority.crt'), authority)
      await using(await store.connect(), (participant) => participant.migrate())
      const app = newApp()
      await app.start()
      onTestFinished(() => app.stop())
      copyFileSync(file('stranger.crt'), authority)
      cut()
      const before = firsts.length
      const sent = app.submit(ping, null, { id: 'a' }).catch(() => null)
      await vi.waitUntil(() => firsts.length > before + 3, timeoutMs)
      copyFileSync(file('authority.crt'), authority)
      await sent
      await expect.poll(() => app.submit(ping, null, { id: 'a' }).catch(() => null)).not.toBeNull()
      expect(await app.submit(ping, null, { id: 'a' })).toMatchObject({ status: 'committed' })
    },
  )

  it("fails an app's first start if the certificate of its event queue is not trusted", async () => {
    const ping = command('ping', { input: z.null(), key: () => 'k', run: () => accept() })
    const events = { topics: { pings: {} }, queue: postgresQueue({ url: `${urls.postgres}?sslmode=require` }) }
    const app = defineApp({ name: 'events', commands: [ping], dataDir: temporaryFolder(), events })
    onTestFinished(() => app.stop())
    expect(await refusal(app.start())).toContain('not trusted')
  })

  it('retries after a certificate error if the process was restarted', async () => {
    const queries = [trusted(), 'sslmode=require']
    const call = () => onPostgres(`${urls.postgres}?${queries.pop()}`)
    expect(await retryWhileUnavailable(call, Number.POSITIVE_INFINITY, { isRestart: true })).toBe(true)
  })

  it('encrypts the request that cancels a PostgreSQL statement', async () => {
    const { url, firsts } = await elsewhere(urls.postgres)
    const config = { connectionString: url, ssl: { ca: readFileSync(file('authority.crt')), checkServerIdentity: () => undefined } }
    await using(ConnectionPool.open(config, { name: 'stock', connectTimeoutMs: timeoutMs, statementsMax: 0 }), async (connections) => {
      const connection = await connections.acquire()
      const sleep = connection.client.query('select pg_sleep(60)').catch((error: unknown) => error)
      await expect.poll(async () => (await admin.query("select from pg_stat_activity where wait_event = 'PgSleep'")).rowCount).toBe(1)
      connection.cancel()
      expect(await sleep).toMatchObject({ code: '57014' })
      const sslRequest = '0000000804d2162f'
      expect(firsts.map((first) => first.toString('hex'))).toEqual([sslRequest, sslRequest])
      connection.release()
    })
  })
})
