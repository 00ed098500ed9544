import { testLiveProperty } from './property.ts'

for (const engine of ['sqlite', 'postgres', 'mariadb'] as const)
  testLiveProperty(engine, engine === 'sqlite' ? 6 : 2, 'test/watch/live/property.long')
