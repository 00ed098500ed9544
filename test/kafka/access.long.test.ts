/** Tests access to Kafka with passwords and TLS, and the privileges that an ordinary Kafka user needs. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { inspect } from 'node:util'
import { afterAll, describe, expect, it, vi } from 'vitest'
import { pause } from '../../src/std/async/backoff.ts'
import { freePort } from '../support/dev-servers/servers.ts'
import { errorOf, collectEvents } from '../support/apps.ts'
import { waitUntilPublished, expectOnceInOrder, KafkaFixture, skipped, steps, useOwnKafka } from './harness.ts'

const password = 'p@ss/w?rd'
/** The numeric codes that the Kafka protocol uses in access control lists. */
const types = { topic: 2, group: 3, transactionalId: 5 }
const operations = { Read: 3, Write: 4, Create: 5, DescribeConfigs: 10 }
const [literal, allow] = [3, 3]

describe.skipIf(skipped)(`a Kafka user${skipped}`, () => {
  const ports = { SASL: 0, SECURE: 0, MUTUAL: 0 }
  let folder = ''
  const file = (name: string): string => join(folder, name)
  const kafka = useOwnKafka(async () => {
    folder = mkdtempSync(join(tmpdir(), 'headrace-kafka-'))
    for (const name of ['broker', 'app']) {
      const made = ['-x509', '-newkey', 'rsa:2048', '-nodes', '-subj', `/CN=${name}`, '-addext', 'subjectAltName=IP:127.0.0.1']
      execFileSync('openssl', ['req', ...made, '-out', file(`${name}.crt`), '-keyout', file(`${name}.key`)], { stdio: 'ignore' })
    }
    writeFileSync(file('broker.pem'), readFileSync(file('broker.key'), 'utf8') + readFileSync(file('broker.crt'), 'utf8'))
    for (const name of ['SASL', 'SECURE', 'MUTUAL'] as const) ports[name] = await freePort()
    const module = (name: string): string => `org.apache.kafka.common.security.${name}LoginModule required`
    return {
      listeners: {
        SASL: { protocol: 'SASL_PLAINTEXT', port: ports.SASL },
        SECURE: { protocol: 'SASL_SSL', port: ports.SECURE },
        MUTUAL: { protocol: 'SSL', port: ports.MUTUAL },
      },
      formatArgs: ['--add-scram', `SCRAM-SHA-512=[name=app,password=${password}]`],
      settings: {
        'authorizer.class.name': 'org.apache.kafka.metadata.authorizer.StandardAuthorizer',
        'super.users': 'User:ANONYMOUS',
        'listener.name.sasl.sasl.enabled.mechanisms': 'PLAIN,OAUTHBEARER',
        'listener.name.sasl.oauthbearer.sasl.jaas.config': `${module('oauthbearer.OAuthBearer')} unsecuredLoginStringClaim_sub="broker";`,
        'listener.name.sasl.oauthbearer.connections.max.reauth.ms': 2_000,
        'listener.name.sasl.plain.sasl.jaas.config': `${module('plain.Plain')} user_app="${password}";`,
        'listener.name.sasl.plain.connections.max.reauth.ms': 2_000,
        'listener.name.secure.sasl.enabled.mechanisms': 'SCRAM-SHA-512',
        'listener.name.secure.scram-sha-512.sasl.jaas.config': `${module('scram.Scram')};`,
        'listener.name.mutual.ssl.client.auth': 'required',
        'ssl.principal.mapping.rules': 'RULE:^CN=(.*)$/$1/',
        'ssl.keystore.type': 'PEM',
        'ssl.keystore.location': file('broker.pem'),
        'ssl.truststore.type': 'PEM',
        'ssl.truststore.location': file('app.crt'),
      },
    }
  })
  afterAll(() => rmSync(folder, { recursive: true, force: true }))

  const user = `app:${encodeURIComponent(password)}@`
  const urls = {
    plain: () => `kafka://${user}127.0.0.1:${ports.SASL}`,
    scram: () => `kafka://${user}127.0.0.1:${ports.SECURE}?mechanism=scram-sha-512&sslrootcert=${file('broker.crt')}`,
    certificate: () =>
      `kafka://127.0.0.1:${ports.MUTUAL}?sslrootcert=${file('broker.crt')}&sslcert=${file('app.crt')}&sslkey=${file('app.key')}`,
  }

  type Privilege = readonly [keyof typeof operations, keyof typeof types, string]
  /** Returns the privileges that an app needs, as listed in docs/engines/kafka.md. */
  const privilegesOf = ({ name, commands, events }: KafkaFixture): Privilege[] => [
    ['Write', 'topic', events],
    ['Read', 'topic', `${name}.receipts`],
    ['Create', 'topic', `${name}.receipts`],
    ['Write', 'transactionalId', `${name}.${events}`],
    ['Read', 'topic', commands],
    ['Write', 'topic', `${name}.receipts`],
    ['DescribeConfigs', 'topic', commands],
    ['Read', 'group', `headrace-${name}`],
  ]

  async function grant(privileges: readonly Privilege[]): Promise<void> {
    const acls = privileges.map(([operation, type, resourceName]) => ({
      ...{ resourceType: types[type], resourceName, resourcePatternType: literal },
      ...{ principal: 'User:app', host: '*', operation: operations[operation], permissionType: allow },
    }))
    await kafka.producer.session.callAny(({ client, connection }) => client.createAclsV3.api.async(connection, acls as never))
    // The controller confirms the privileges before the broker has learned of them. The broker applies them in order.
    const described = () =>
      kafka.producer.session.callAny(({ client, connection }) => client.describeAclsV3.api.async(connection, acls.at(-1) as never))
    await expect.poll(async () => (await described()).resources).toHaveLength(1)
  }

  it.each(Object.keys(urls) as (keyof typeof urls)[])(
    'with the documented privileges can read commands and publish events: %s',
    async (mechanism) => {
      const scene = await KafkaFixture.open(kafka)
      await grant(privilegesOf(scene))
      const notices = collectEvents('headrace:notice')
      const app = await scene.start({ emits: true, log: { url: urls[mechanism]() } })
      // With the PLAIN mechanism, this loop runs longer than the broker's session lifetime, so the client must authenticate again.
      for (let from = 0; from < 100; from += 10) {
        await scene.send(steps(from, from + 10))
        await pause(mechanism === 'plain' ? 500 : 0)
      }
      await scene.waitForRows(100)
      await waitUntilPublished(app)
      await expect.poll(async () => (await scene.published()).length).toBe(100)
      expectOnceInOrder(await scene.published(), 100)
      expect(notices.filter(({ message }) => !message.includes('did not respond in time'))).toEqual([])
    },
  )

  it('gets an error or a notice that names each missing privilege', async () => {
    const scene = await KafkaFixture.open(kafka)
    const privileges = privilegesOf(scene)
    const start = () => scene.start({ emits: true, log: { url: urls.plain() } })
    for (const privilege of privileges.slice(0, 5)) {
      // A start does not wait for a slow event topic, and then fails with a later privilege.
      await expect
        .poll(() => errorOf(start()))
        .toMatchObject({ code: 'engine-refused', message: expect.stringMatching(`'${privilege[2]}'.*Grant .*${privilege[0]}`) })
      await grant([privilege])
    }
    const notices = collectEvents('headrace:notice')
    const app = await start()
    await scene.send(steps(0, 1))
    await expect
      .poll(() => notices.map(({ message }) => message).join('\n'))
      .toMatch(/Grant DescribeConfigs.*Grant Write on the topic, and on '.*receipts'/s)
    await grant(privileges.slice(5, 7))
    await waitUntilPublished(app)
    await expect.poll(() => notices.map(({ message }) => message).join()).toMatch(/cannot show their lag.*Grant Read on the group/)
  })

  /** Returns an unsigned token, which Kafka's default validator accepts. */
  const tokenFor = (seconds: number): string =>
    [{ alg: 'none' }, { sub: 'app', exp: Date.now() / 1_000 + seconds }]
      .map((part) => `${Buffer.from(JSON.stringify(part)).toString('base64url')}.`)
      .join('')
  const withToken = (token: () => string | Promise<string>) => ({ url: `kafka://127.0.0.1:${ports.SASL}`, oauth: { token } })

  it('can log in with OAuth, and gets a new token when the login expires', async () => {
    const scene = await KafkaFixture.open(kafka)
    await grant(privilegesOf(scene))
    const token = vi.fn(async () => `${tokenFor(600)}\n`)
    const app = await scene.start({ emits: true, log: withToken(token) })
    await scene.send(steps(0, 5))
    await expect.poll(async () => (await scene.published()).length).toBe(5)
    token.mockClear()
    await pause(2_200)
    await scene.send(steps(5, 10))
    await scene.waitForRows(10)
    await waitUntilPublished(app)
    expect(token).toHaveBeenCalled()
  })

  it('is told why a login with OAuth fails', async () => {
    const scene = await KafkaFixture.open(kafka)
    const failure = async (token: () => Promise<string>) => (await errorOf(scene.start({ log: withToken(token) }))).message
    expect(await failure(async () => tokenFor(-600))).toBe('Kafka refuses the OAuth token: {"status":"invalid_token"}')
    expect(await failure(() => Promise.reject(new Error('No credentials.')))).toBe('oauth.token of kafkaLog failed: No credentials.')
    expect(await failure(async () => ({ token: 'secret' }) as never)).toMatch(/must return only the token/)
  })

  it('gets an error that explains what is wrong with the URL, and that never contains the password', async () => {
    const scene = await KafkaFixture.open(kafka)
    const cases: [url: string, said: RegExp][] = [
      [urls.plain().replace('app:', 'app:wrong-secret'), /refuses the user or the password \(mechanism PLAIN\)/],
      [urls.scram().replace('app:', 'app:wrong-secret'), /refuses the user or the password \(mechanism SCRAM-SHA-512\)/],
      [urls.scram().replace('mechanism=scram-sha-512&', ''), /does not accept the mechanism PLAIN.*SCRAM-SHA-512/],
      [`kafka://${user}127.0.0.1:${kafka.server.port}`, /does not require a user on this port/],
      [urls.plain().replace(user, ''), /may require .*a user and a password/],
      [urls.scram().replace(/&.*/, ''), /may require TLS/],
      [urls.scram().replace(/&.*/, '&sslmode=require'), /certificate that is not trusted here/],
      [`${urls.plain()}?sslmode=require`, /not accept encrypted connections/],
      [urls.certificate().replace(/&.*/, ''), /refuses the TLS handshake/],
    ]
    for (const [url, expectedMessage] of cases) {
      const error = await errorOf(scene.start({ log: { url } }))
      expect.soft(error.message).toMatch(expectedMessage)
      expect(inspect(error, { depth: 9, showHidden: true })).not.toMatch(/wrong-secret|p@ss|p%40ss/)
    }
  })
})
