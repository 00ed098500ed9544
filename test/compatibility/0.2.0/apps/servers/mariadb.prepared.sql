xa start 'j33opsytken8_n_2qdt9xc7y_fso9m3_1','orders';
INSERT INTO `headrace_branch` VALUES ('j33opsytken8_n_2qdt9xc7y_fso9m3_1','orders',1,11,'2026-12-25 21:56:47.767');
INSERT INTO `orders` VALUES (11,'decided','default');
xa end 'j33opsytken8_n_2qdt9xc7y_fso9m3_1','orders';
xa prepare 'j33opsytken8_n_2qdt9xc7y_fso9m3_1','orders';
