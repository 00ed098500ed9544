/** Ends the branches that are prepared on the app's servers, before their decisions move into another home. */
import type { DecisionLog, ParticipantHandle } from '../../databases/participant-contract.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { HomeOptions } from '../contract.ts'
import { otherServersOf } from '../file-locations.ts'
import { protectNotedMarkers, ServerLossDetector } from '../servers/server-loss-detector.ts'
import { deploymentOf } from '../servers/recovery.ts'
import { takeOverServers } from '../servers/with-servers.ts'

const closeMsMax = 5_000
/** Only the decisions that recovery could not delete are left to move. */
export const decisionsMax = 1_000_000

/** `source` is a home file or a journal, which this process has locked. Claims the servers, and throws as a start on `source` would. */
export async function resolveBranches(
  source: { readonly identity: string; readonly epoch: number; readonly decisions: DecisionLog },
  servers: readonly ParticipantHandle[],
  options: HomeOptions,
): Promise<void> {
  if (servers.length === 0) return
  // The next start on the source uses at least this epoch, so the app can still start there if the move goes no further.
  const epoch = source.epoch + 1
  const [deployment, home, others] = [deploymentOf(source.identity), source.decisions, otherServersOf(options)]
  const lossDetectors: (ServerLossDetector | null)[] = []
  const handles = servers.map(
    (handle): ParticipantHandle => ({
      ...handle,
      name: handle.name,
      async connect(connectOptions) {
        const participant = await handle.connect(connectOptions)
        if (others.includes(handle)) protectNotedMarkers(participant, deployment, home)
        else {
          // The database that becomes home needs no prepared transactions. No later start compares it with the source's notes.
          participant.check = participant.check.bind(participant, true)
          lossDetectors.push(ServerLossDetector.guard(participant, { app: options.app, deployment, epoch, home, homeName: home.name }))
        }
        return participant
      },
    }),
  )
  const { coordinator } = await takeOverServers({ ...source, epoch }, handles, options)
  const lifetime = new Lifetime()
  try {
    for (const detector of lossDetectors) await detector?.start(lifetime)
  } finally {
    await lifetime.close(() => withTimeout(coordinator.close(), closeMsMax))
  }
}
