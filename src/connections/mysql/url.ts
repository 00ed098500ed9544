/** The url of a MySQL or MariaDB server, as options of `mysql2`. No url reaches `mysql2` any other way. */
import { connect, isIP, type Socket } from 'node:net'
import type { ConnectionOptions, SslOptions } from 'mysql2/promise'
import { tlsOptions } from '../tls.ts'
import { parseServerUrl } from '../url.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { MysqlDriver } from './driver.ts'

export interface MysqlTarget {
  /** Host, port and database, without credentials. */
  readonly address: string
  /** Reads the certificates. Throws 'engine-refused'. */
  options(driver: MysqlDriver): ConnectionOptions
}

const dialect = {
  parameters:
    `allowPublicKeyRetrieval bigNumberStrings charset charsetNumber compress connectAttributes connectTimeout connectionLimit database
    dateStrings debug decimalNumbers disableEval enableCleartextPlugin enableKeepAlive flags gracefulEnd host idleTimeout insecureAuth
    jsonStrings keepAliveInitialDelay localAddress maxIdle maxPreparedStatements multipleStatements namedPlaceholders nestTables password
    password1 password2 password3 passwordSha1 port queueLimit resetOnRelease rowsAsArray socketPath stringifyObjects supportBigNumbers
    timezone trace typeCast user waitForConnections`.split(/\s+/),
  profiles: ['Amazon RDS'],
}

/**
 * After a restart MySQL asks for the password itself. Without TLS the client encrypts it with a
 * key that it gets from the server, and somebody in between could hand out his own. So `mysql2`
 * refuses that since 3.26.1, unless this option is set. On the way to this machine there is nobody in between.
 */
const keyRetrieval = 'allowPublicKeyRetrieval'

/** `server` names the database in messages. Throws 'option-invalid' and 'option-unknown'. */
export function mysqlTarget(server: string, input: string): MysqlTarget {
  const refuse = (reason: string): HeadraceError =>
    new HeadraceError('option-invalid', `The url of ${server} ${reason}: write mysql://user:password@host:port/database.`)
  if (typeof input !== 'string') throw refuse('is not a string')
  if (!URL.canParse(input)) throw refuse('is not a URL')
  const { protocol, hostname, port: urlPort, pathname } = new URL(input)
  if (protocol !== 'mysql:' && protocol !== 'mariadb:') throw refuse(`must start with mysql:// or mariadb://, not ${protocol}//`)
  if (hostname === '') throw refuse('has no host')
  if (pathname.length < 2) throw refuse('has no database')
  const { url, parameters, tls } = parseServerUrl(server, input, dialect)
  const uri = url.replace(/^mariadb:/, 'mysql:')
  const [host, port] = [hostname.replace(/^\[|\]$/g, ''), Number(urlPort || 3306)]
  const isOnThisMachine = host === 'localhost' || host === '::1' || (isIP(host) === 4 && host.startsWith('127.'))
  return {
    address: `${hostname}:${port}${pathname}`,
    options(driver) {
      if (!tls)
        return {
          uri,
          ...(isOnThisMachine && !parameters.has(keyRetrieval) && keyRetrieval in settingsOf(driver, {}) ? { [keyRetrieval]: true } : {}),
        }
      const authorities = tls.profile === undefined ? {} : (settingsOf(driver, { ssl: tls.profile }).ssl as SslOptions)
      // `mysql2` checks no name unless it is told to.
      const ssl = tlsOptions(server, tls, { ...authorities, verifyIdentity: tls.check === 'name' }) as SslOptions
      return { uri, ssl, ...(isIP(host) === 0 || parameters.has('socketPath') ? {} : { stream: () => socketTo(host, port) }) }
    },
  }
}

/** For the command line: a url without a password gets that of MYSQL_PWD, as in the programs of MySQL. `mysql2` does not read it. */
export function withMysqlPassword(input: string): string {
  const url = new URL(input)
  const password = process.env['MYSQL_PWD'] ?? ''
  if (url.password !== '' || password === '') return input
  url.password = encodeURIComponent(password)
  return url.href
}

/**
 * `mysql2` gives TLS no name for an IP address. Node.js then compares the certificate
 * with the `_host` of the socket, which it sets for names only, or else with 'localhost'.
 */
function socketTo(host: string, port: number): Socket {
  return Object.assign(connect({ host, port, noDelay: true, keepAlive: true }), { _host: host })
}

/** What the client makes of options, with its defaults. It tells that only as the settings of a pool; this one never connects. */
function settingsOf(driver: MysqlDriver, options: ConnectionOptions): ConnectionOptions {
  const { pool } = driver.createPool(options)
  return (pool as unknown as { config: { connectionConfig: ConnectionOptions } }).config.connectionConfig
}
