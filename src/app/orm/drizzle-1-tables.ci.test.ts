import './drizzle-tables.ci.test.ts?drizzle-1'
