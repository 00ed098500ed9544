/**
 * Tests password authentication without TLS. After a restart, MySQL asks for the full password, and `mysql2` 3.26.1 and
 * later refuses to send it by default.
 */
import mysql2 from 'mysql2/promise'
import { expect, it } from 'vitest'
import { isConnectionRejected } from '../../databases/failure-contract.ts'
import type { MysqlDriver } from './driver.ts'
import { mysqlError } from './errors.ts'
import { mysqlTarget } from './url.ts'

/** The installed `mysql2` client, changed to default to `allowPublicKeyRetrieval: false` as version 3.26.1 does. */
const driver: MysqlDriver = {
  ...mysql2,
  createPool(options) {
    const pool = mysql2.createPool(options)
    Object.assign((pool.pool.config as { connectionConfig: object }).connectionConfig, { allowPublicKeyRetrieval: false })
    return pool
  },
}

it.each([
  ['127.0.0.1/shop', true],
  ['localhost/shop', true],
  ['[::1]/shop', true],
  ['127.0.0.1/shop?allowPublicKeyRetrieval=false', false],
  ['127.example.com/shop', false],
  ['10.0.0.1/shop', false],
])("lets the client request the server's public key only on loopback addresses, where it cannot be intercepted: %s", (place, isLet) => {
  expect('allowPublicKeyRetrieval' in mysqlTarget('MySQL', `mysql://shop:secret@${place}`).options(driver)).toBe(isLet)
})

it('recommends TLS if the client refuses to request the public key, and blames no command', () => {
  const message =
    "Server requested authentication using caching_sha2_password, which needs the server's RSA public key. Connect over TLS, or set `allowPublicKeyRetrieval` to `true` to accept this risk."
  const error = mysqlError(Object.assign(new Error(message), { fatal: true }), { name: 'shop', address: 'db:3306/shop', connecting: true })
  expect([isConnectionRejected(error), error.message]).toEqual([true, expect.stringContaining('sslmode=verify-ca')])
})
