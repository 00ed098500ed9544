/**
 * Refuses the engines that use MySQL's protocol but have no XA transactions, which every write of Headrace needs.
 *
 * An engine is recognised by the version in its handshake. So the check costs no round trip, and comes before any
 * statement that the engine might refuse with an obscure error.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CoreConnection } from './driver.ts'
import type { ErrorContext } from './errors.ts'

/** The versions look like "8.0.11-TiDB-v8.5.1", "8.0.30-Vitess" and "8.0.23-PlanetScale". */
const lookalikes = Object.entries({ TiDB: /-TiDB\b/i, Vitess: /-(?:Vitess|PlanetScale)\b/i })

export function refuseLookalike({ _handshakePacket: handshake }: CoreConnection, { name, address }: ErrorContext): void {
  const version = handshake?.serverVersion ?? ''
  const [lookalike] = lookalikes.find(([, pattern]) => pattern.test(version)) ?? []
  if (lookalike === undefined) return
  throw new HeadraceError(
    'engine-refused',
    `MySQL '${name}' at ${address} is ${lookalike} (${version}), which Headrace does not support, because ${lookalike} has no XA transactions. Use MySQL or MariaDB.`,
    { details: { database: name, connecting: true, lookalike } },
  )
}
