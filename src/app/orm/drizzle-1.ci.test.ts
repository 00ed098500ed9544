import './drizzle.ci.test.ts?drizzle-1'
