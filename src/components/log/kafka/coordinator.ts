/** Finds the broker that coordinates a consumer group or a transactional id. */
import type { Session } from '../../../connections/kafka/cluster.ts'
import { codes, type Operation } from '../../../connections/kafka/errors.ts'
import type { Broker } from '../../../connections/kafka/url.ts'

/** The key type in FindCoordinator, and the broker settings for the internal topic in which such a coordinator stores its state. */
const kinds = {
  group: { keyType: 0, settings: 'offsets.topic.replication.factor=1' },
  transaction: { keyType: 1, settings: 'transaction.state.log.replication.factor=1 and transaction.state.log.min.isr=1' },
}
const defaultReplicas = 3

export async function findCoordinator(session: Session, kind: keyof typeof kinds, key: string, operation: Operation): Promise<Broker> {
  const { keyType, settings } = kinds[kind]
  const { coordinators } = await session.callAny((api) => api.send('findCoordinator', keyType, [key]))
  const [found] = coordinators
  if (found?.errorCode === 0) return found
  const { length } = session.cluster.brokers
  const explanation =
    found?.errorCode === codes.coordinatorNotAvailable && length < defaultReplicas
      ? `By default Kafka needs ${defaultReplicas} brokers for this, and the cluster has ${length}. If no broker is down, set ${settings} on the brokers.`
      : found?.errorMessage
  throw session.refusal(found?.errorCode, operation, explanation)
}
