/** A person who ends prepared branches of MariaDB with its own client. */
import type { Connection, RowDataPacket } from 'mysql2/promise'

/** The server makes its list of transactions anew only for somebody who has not asked for it as long, in milliseconds. */
const listAgeMs = 110
const pollsMax = 100

/**
 * Runs an XA COMMIT or XA ROLLBACK once every session that had a transaction has
 * left: a moment earlier the server would refuse it, or say that it is done and
 * keep the branch.
 */
export async function endBranchManually(client: Connection, text: string): Promise<void> {
  for (let polls = 0; polls < pollsMax; polls++) {
    await new Promise((resolve) => setTimeout(resolve, listAgeMs))
    const [rows] = await client.query<RowDataPacket[]>(
      'select trx_id from information_schema.innodb_trx where trx_mysql_thread_id not in (0, connection_id())',
    )
    if (rows.length > 0) continue
    await client.query(text)
    return
  }
  throw new Error(`Sessions with open transactions did not disconnect, so this statement cannot run: ${text}`)
}
