/** Acts as an operator who manually commits or rolls back prepared XA transactions with a MariaDB client. */
import type { Connection, RowDataPacket } from 'mysql2/promise'

/**
 * The delay between two polls, in milliseconds. The server refreshes its list of transactions only if the list has not
 * been queried for about this long.
 */
const listAgeMs = 110
const pollsMax = 100

/**
 * Runs an XA COMMIT or XA ROLLBACK once every other session with a transaction has disconnected. Any earlier, the
 * server would either reject the statement, or report success but keep the branch prepared.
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
