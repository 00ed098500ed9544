/** Commands from Kafka and events to it. `npm run bench -- kafka`; `queue` has these figures too. */
import { bench } from './harness.ts'
import { kafkaComparisons } from './kafka/comparisons.ts'

export default bench('kafka', { libraries: ['@platformatic/kafka'], comparisons: kafkaComparisons() })
