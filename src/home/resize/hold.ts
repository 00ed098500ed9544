/**
 * Holds back the owners of homes, so that their waiting events drain and no batch runs into the seal. The hold is a row
 * in each home's node table, which the owner reads with every heartbeat. It ends by itself unless it is renewed, so a
 * killed or frozen command holds the app for only a few seconds.
 */
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { endHold, holdMsMax, renewHold } from '../postgres/cluster-statements.ts'

export async function whileHeld<T>(root: PostgresParticipant, schemas: readonly string[], work: () => Promise<T>): Promise<T> {
  const send = (part: PipelineStatement): Promise<unknown> => root.query(schemas.map((schema) => root.systemSchema.inHome(schema, part)))
  const lifetime = new Lifetime()
  await send(renewHold())
  // The fence of each home protects its data without the hold, so a failure to renew or to end the hold can be ignored.
  lifetime.every(holdMsMax / 8, 'idle', () => lifetime.track(send(renewHold()).catch(() => undefined)))
  try {
    return await work()
  } finally {
    await lifetime.close()
    await send(endHold()).catch(() => undefined)
  }
}
