xa start 'jcrl3qn10kek_n_2bcsatwovged_fso9m3_1','orders';
INSERT INTO `headrace_branch` VALUES ('jcrl3qn10kek_n_2bcsatwovged_fso9m3_1','orders',1,11,'2027-01-02 18:45:00.430');
INSERT INTO `orders` VALUES (11,'decided','default');
xa end 'jcrl3qn10kek_n_2bcsatwovged_fso9m3_1','orders';
xa prepare 'jcrl3qn10kek_n_2bcsatwovged_fso9m3_1','orders';
