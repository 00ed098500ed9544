/**
 * Benchmarks reading commands from Kafka and publishing events to Kafka. Run with `npm run bench -- kafka`. The `queue`
 * benchmark also includes these measurements.
 */
import { bench } from './harness.ts'
import { kafkaComparisons } from './kafka/comparisons.ts'

export default bench('kafka', { libraries: ['@platformatic/kafka'], comparisons: kafkaComparisons() })
