import { inspect } from 'node:util'
import { describe, expect, it } from 'vitest'
import { memcachedCache } from '../components/cache/memcached/store.ts'
import { mysql } from '../databases/mysql/database.ts'
import { postgres } from '../databases/postgres/database.ts'
import { postgresLocks } from '../components/lock/postgres/engine.ts'
import { postgresQueue } from '../components/queue/postgres/engine.ts'
import { resolveOptions } from '../components/queue/rabbitmq/options.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import { postgresSettings } from './postgres/url.ts'
import { RedisConnection } from './redis/connection.ts'
import { parseServerUrl } from './url.ts'

const secret = 'hunter2'
const read = (query: string, scheme = 'db') =>
  parseServerUrl('it', `${scheme}://user:${secret}@host/name?${query}`, { parameters: ['password'] })

function refusal(make: () => unknown): HeadraceError {
  try {
    make()
  } catch (error) {
    expect(inspect(error)).not.toContain(secret)
    return error as HeadraceError
  }
  throw new Error('It is not refused.')
}

describe('the parameters of a URL', () => {
  it.each([
    'sslmode=require',
    'sslmode=require\r\n',
    'sslmode=prefer',
    'ssl-mode=REQUIRED',
    'sslMode=VERIFY_IDENTITY',
    'SSL_MODE=Verify-Full',
    'ssl=true',
    'tls=1',
    'ssl={"rejectUnauthorized":true}',
    'sslaccept=strict',
    'useSSL=true&requireSSL=false',
    'sslrootcert=system',
    'sslrootcert=ca.pem',
    'sslmode=verify-ca',
    'sslnegotiation=direct',
    'sslmode=require&channel_binding=require',
    'uselibpqcompat=true&sslmode=require&channel_binding=require',
    'uselibpqcompat=true&ssl=true',
    'uselibpqcompat=true&sslrootcert=ca.pem',
  ])('enable TLS with verification of the certificate and the host name: %s', (query) => {
    expect(read(query)).toMatchObject({ url: `db://user:${secret}@host/name`, tls: { check: 'name' } })
  })

  it.each([
    ['sslmode=verify-ca&sslrootcert=ca.pem', 'authority'],
    ['ssl-mode=VERIFY_CA&ssl-ca=ca.pem', 'authority'],
    ['uselibpqcompat=true&sslmode=require&sslrootcert=ca.pem', 'authority'],
    ['uselibpqcompat=true&sslmode=require', 'none'],
    ['sslmode=no-verify', 'none'],
    ['sslmode=require&sslaccept=accept_invalid_certs', 'none'],
    ['ssl={"rejectUnauthorized":false}', 'none'],
    ['useSSL=true&verifyServerCertificate=false', 'none'],
    ['ssl_cert_reqs=CERT_NONE', 'none'],
  ])('relax certificate verification if they request it explicitly: %s', (query, check) => {
    expect(read(query).tls).toMatchObject({ check })
  })

  it('disable TLS or leave it unspecified', () => {
    for (const query of ['sslmode=disable&sslrootcert=ca.pem', 'ssl-mode=DISABLED', 'ssl=false', 'useSSL=false'])
      expect(read(query).tls).toBe(false)
    for (const query of ['', 'channel_binding=prefer', 'sslrootcert=', 'uselibpqcompat=true']) expect(read(query).tls).toBeUndefined()
  })

  it.each([
    ['sslmode=requir', /unknown value for sslmode.*verify-full/],
    ['sslmode=', /unknown value for sslmode/],
    [`ssl={"passphrase":${secret}}`, /must be JSON/],
    ['ssl={"rejectUnauthorised":true}', /must be JSON/],
    ['sslmode=require&ssl=false', /with sslmode, but forbids it with ssl/],
    ['sslmode=verify-full&sslaccept=accept_invalid_certs', /with sslmode, but forbids it with sslaccept/],
    ['sslmode=no-verify&channel_binding=require', /with channel_binding, but forbids it with sslmode/],
    ['gssencmode=require', /GSSAPI/],
    ['schema=public?sslmode=require', /put & between/],
    [`password=${secret}#1&sslmode=require`, /put & between/],
  ])('are refused if their TLS settings are invalid, contradictory or unsupported: %s', (query, message) => {
    expect(refusal(() => read(query))).toMatchObject({ code: 'option-invalid', message: expect.stringMatching(message) })
  })

  it.each(['/0&ssl=true', '/0;sslmode=require', ',ssl=True', '/0?timeout=5;useSSL=true', '/0?timeout=5?tls=1'])(
    'are refused if they are in a part of the URL where they would be ignored: %s',
    (rest) => {
      expect(refusal(() => parseServerUrl('it', `db://user:${secret}@host${rest}`, { parameters: [] })).message).toContain(
        'where it is not read',
      )
    },
  )

  it('cannot disable TLS if the scheme requires it', () => {
    expect(refusal(() => read('ssl=false', 'rediss')).message).toContain('with its scheme')
  })

  it('are not named in an error if they might be part of a password', () => {
    for (const url of [`db://user:1?${secret}=x@host/name`, `db://host/name?password=a&${secret}`])
      expect(refusal(() => parseServerUrl('it', url, { parameters: ['password'] })).message).toContain('%26')
  })

  it('are passed to the client unchanged, except for parameters that are meant for other programs', () => {
    const own = 'options=-c%20search_path%3Dshop&application_name=a+b&host=/run/postgresql'
    const others = 'schema=public&connection_limit=1&pgbouncer=true&supa=base-pooler.x&connect_timeout=15'
    expect(postgresSettings('it', `postgres:///name?${others}&${own}&sslmode=disable`)()).toEqual({
      connectionString: `postgres:///name?${own}`,
      ssl: false,
    })
    expect(mysql('wallet', { url: 'mysql://host/name?charset=utf8mb4&reconnect=true&connection_limit=5' }).name).toBe('wallet')
    expect(resolveOptions({ url: 'amqp://host?heartbeat=7' }).heartbeatSeconds).toBe(7)
  })

  it.each<[string, (query: string) => unknown]>([
    ['mysql', (query) => mysql('wallet', { url: `mysql://user:${secret}@host/name?${query}` })],
    ['postgres', (query) => postgres('stock', { url: `postgres://user:${secret}@host/name?${query}` })],
    ['postgresLocks', (query) => postgresLocks({ url: `postgres://user:${secret}@host/name?${query}` })],
    ['postgresQueue', (query) => postgresQueue({ url: `postgres://user:${secret}@host/name?${query}` })],
    ['Redis', (query) => new RedisConnection({ url: `redis://user:${secret}@host?${query}` })],
    ['RabbitMQ', (query) => resolveOptions({ url: `amqp://user:${secret}@host?${query}` })],
    ['Memcached', (query) => memcachedCache({ url: `memcached://host:11211?${query}` })],
  ])('are refused with the nearest known name if they are unknown: %s', (_, make) => {
    expect(refusal(() => make('sslmod=require'))).toMatchObject({
      code: 'option-unknown',
      message: expect.stringMatching(/'sslmod'.*Did you mean 'sslmode'/),
    })
  })

  it("must explicitly enable or disable TLS if RabbitMQ's tls option is set", () => {
    const tls = { servername: 'broker' }
    expect(refusal(() => resolveOptions({ url: 'amqp://host', tls })).message).toContain('amqps://')
    expect(resolveOptions({ url: 'amqp://host?sslmode=disable', tls }).target.protocol).toBe('amqp')
  })

  it('do not reveal secrets when a database handle is printed', () => {
    const query = `password=${secret}&sslpassword=${secret}&ssl={"passphrase":"${secret}"}`
    for (const handle of [
      postgres('stock', { url: `postgres://host/name?${query}` }),
      mysql('wallet', { url: `mysql://host/name?${query}` }),
    ])
      expect(inspect(handle, { depth: null })).not.toContain(secret)
  })
})
